"""A client that openapi-python-client generates from the served description."""

import base64
import json
import os
import urllib.request

import cluster

TOKEN = base64.b64encode(":".join(cluster.ROOT).encode()).decode()

# Runs in the generator's environment, which has what the client needs.
CALLS = """
import importlib, json, pathlib, sys
folder, url, token, *operations = sys.argv[1:]
sys.path.insert(0, folder)
from generated import AuthenticatedClient, models

client = AuthenticatedClient(url, token, prefix="Basic")

def call(operation, **arguments):
    [file] = pathlib.Path(folder).glob(f"generated/api/*/{operation}.py")
    module = importlib.import_module(f"generated.api.{file.parent.name}.{operation}")
    return module.sync_detailed(client=client, **arguments)

call("post_quotas", body=models.SetQuota(bucket="media", bytes_=1000))
call("post_qos", body=models.PolicyChange(user="ann", requests=50))
[quota] = call("get_quotas").parsed
assert (quota.bucket, quota.bytes_) == ("media", 1000), quota
policy = call("get_qos").parsed.policies[0]
assert (policy.user, policy.requests) == ("ann", 50), policy
assert all(len(group.range_) == 2 for group in call("get_groups").parsed)
print(json.dumps({operation: call(operation).status_code for operation in operations}))
"""


def description(url):
    headers = {"Authorization": f"Basic {TOKEN}"}
    with urllib.request.urlopen(urllib.request.Request(f"{url}/openapi.json", None, headers)) as it:
        return json.load(it)


def test_a_generated_client_calls_every_get_route_without_parameters(tmp_path, run):
    python = os.environ["OPENAPI_PYTHON"]
    (tmp_path / "cluster").mkdir()
    with cluster.start(tmp_path / "cluster", "--drives", "1") as server:
        server.client("s3").create_bucket(Bucket="media")
        server.add_user("ann", "readwrite")
        server.admin("tier", "add", "COLD", tmp_path / "tier")
        server.admin("tier", "rule", "set", "media/old/", "--after", "30d")
        url = server.url("admin") + "/admin/v1"
        served = description(url)
        (tmp_path / "api.json").write_text(json.dumps(served))
        # The default hooks only format the code.
        (tmp_path / "config.json").write_text('{"post_hooks": []}')
        flags = [f"--path={tmp_path}/api.json", f"--config={tmp_path}/config.json", "--meta=none"]
        flags += [f"--output-path={tmp_path}/generated", "--fail-on-warning"]
        run(python, "-m", "openapi_python_client", "generate", *flags)

        paths = served["paths"].items()
        gets = [it["get"]["operationId"] for path, it in paths if "get" in it and "{" not in path]
        statuses = json.loads(run(python, "-c", CALLS, tmp_path, url, TOKEN, *gets))
    assert statuses["get_quotas"] == statuses["get_qos"] == 200
    refused = {operation: status for operation, status in statuses.items() if status != 200}
    assert refused == {"get_quotas_show": 400}
