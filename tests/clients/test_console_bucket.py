"""A bucket's access, protection and replication in the console, and the server's warnings."""

import json
import unicodedata

import pytest
from playwright.sync_api import expect

import cluster

MARKUP = "<img src=x onerror=alert(1)>"
KEYS = "[default]\naws_access_key_id = {}\naws_secret_access_key = {}\n"


@pytest.fixture(scope="module")
def server(clean_environment, tmp_path_factory):
    folder = tmp_path_factory.mktemp("console-bucket")
    with cluster.start(folder, "--drives", "1") as server:
        server.client("s3").create_bucket(Bucket="copies")
        keys = folder / "keys"
        keys.write_text(KEYS.format(*cluster.ROOT))
        endpoint = ("--endpoint", server.url(), "--credentials-file", keys)
        server.admin("remote", "add", "DR", "s3://copies", *endpoint)
        yield server
    cluster.remove(folder)


def settings(console, bucket, *keys):
    console.login(*keys)
    return console.open("#/bucket", bucket=bucket)


def panel(console, name):
    return console.page.get_by_role("region", name=name, exact=True)


def refusal(console):
    return console.page.get_by_role("dialog").get_by_role("alert")


def edit(console, name, fields):
    console.button(f"Edit {name}").click()
    console.submit("Save", fields)


def policy(bucket, prefix):
    statement = {"Effect": "Allow", "Principal": "*", "Action": "s3:GetObject"}
    statement["Resource"] = f"arn:aws:s3:::{bucket}/{prefix}*"
    return json.dumps({"Version": "2012-10-17", "Statement": [statement]})


def test_access_is_edited_and_a_refusal_keeps_the_input(console, s3, bucket):
    s3.put_bucket_acl(Bucket=bucket, ACL="public-read")
    page = settings(console, bucket)
    expect(panel(console, "ACL")).to_contain_text("Group AllUsers")
    edit(console, "public access block", {"Refuse new public policies": True})
    expect(panel(console, "Public access block")).to_contain_text("policiesOn")
    block = s3.get_public_access_block(Bucket=bucket)["PublicAccessBlockConfiguration"]
    assert [name for name, on in block.items() if on] == ["BlockPublicPolicy"]

    document = policy(bucket, MARKUP)
    edit(console, "bucket policy", {"Document": document})
    expect(refusal(console)).to_contain_text("BlockPublicPolicy")
    expect(page.get_by_label("Document")).to_have_value(document)
    s3.delete_public_access_block(Bucket=bucket)
    s3.put_bucket_policy(Bucket=bucket, Policy=policy(bucket, "other"))
    console.submit("Save")
    expect(refusal(console)).to_contain_text("changed this setting meanwhile")
    console.submit("Save")
    expect(panel(console, "Bucket policy")).to_contain_text(MARKUP)
    assert s3.get_bucket_policy(Bucket=bucket)["Policy"] == document
    console.screenshot("bucket-access")
    edit(console, "bucket policy", {"Document": ""})
    console.submit("Remove")
    expect(panel(console, "Bucket policy")).to_contain_text("No policy")

    s3.put_bucket_acl(Bucket=bucket, ACL="private")
    edit(console, "object ownership", {"Owner": "BucketOwnerEnforced"})
    expect(panel(console, "Object ownership")).to_contain_text("BucketOwnerEnforced")


def test_encryption_keeps_what_the_form_does_not_show(console, s3, bucket):
    default = "ApplyServerSideEncryptionByDefault"
    rule = {default: {"SSEAlgorithm": "AES256"}, "BucketKeyEnabled": True}
    s3.put_bucket_encryption(Bucket=bucket, ServerSideEncryptionConfiguration={"Rules": [rule]})
    settings(console, bucket)
    fields = {"Encryption": "aws:kms", "KMS key": "a<b", "Refuse SSE-C": True}
    edit(console, "default encryption", fields)
    shown = panel(console, "Default encryption")
    expect(shown).to_contain_text("SSE-KMSKMS keya<bSSE-CRefused")
    [stored] = s3.get_bucket_encryption(Bucket=bucket)["ServerSideEncryptionConfiguration"]["Rules"]
    assert stored["BucketKeyEnabled"] and stored[default]["KMSMasterKeyID"] == "a<b"
    edit(console, "default encryption", {"Encryption": ""})
    expect(shown).to_contain_text("OffSSE-CRefused")
    edit(console, "default encryption", {"Refuse SSE-C": False})
    expect(shown).to_contain_text("OffSSE-CAllowed")


def test_irreversible_steps_of_object_lock_are_confirmed(console, s3, bucket):
    page = settings(console, bucket)
    edit(console, "object lock", {"Default retention": "GOVERNANCE", "Period": "30"})
    console.submit("Enable object lock")
    expect(refusal(console)).to_contain_text("ersioning")
    s3.put_bucket_versioning(Bucket=bucket, VersioningConfiguration={"Status": "Enabled"})
    console.submit("Save")
    console.submit("Enable object lock")
    expect(panel(console, "Object lock")).to_contain_text("GOVERNANCE for 30 days")

    def retention():
        lock = s3.get_object_lock_configuration(Bucket=bucket)["ObjectLockConfiguration"]
        return lock["Rule"]["DefaultRetention"]

    fields = {"Default retention": "COMPLIANCE", "Period": "2", "Unit": "Years"}
    edit(console, "object lock", fields)
    question = page.get_by_role("dialog", name="This cannot be undone")
    expect(question).to_contain_text("for 2 years")
    console.submit("Cancel")
    expect(page.locator("dialog [aria-busy]")).to_have_count(0)
    assert retention() == {"Mode": "GOVERNANCE", "Days": 30}
    console.submit("Save")
    console.submit("Set COMPLIANCE retention")
    expect(panel(console, "Object lock")).to_contain_text("COMPLIANCE for 2 years")
    assert retention() == {"Mode": "COMPLIANCE", "Years": 2}
    edit(console, "object lock", {"Default retention": ""})
    expect(panel(console, "Object lock")).to_contain_text("EnabledDefault retentionNone")


def test_replication_keeps_the_other_rules(console, s3, bucket):
    rule = {
        "ID": MARKUP,
        "Priority": 7,
        "Status": "Disabled",
        "Filter": {"And": {"Prefix": "a&$'/", "Tags": [{"Key": "k", "Value": "v"}]}},
        "DeleteMarkerReplication": {"Status": "Disabled"},
        "Destination": {"Bucket": "arn:aws:s3:::DR", "StorageClass": "GLACIER"},
    }
    original = {"Role": "kept", "Rules": [rule]}
    s3.put_bucket_replication(Bucket=bucket, ReplicationConfiguration=original)

    def stored():
        return s3.get_bucket_replication(Bucket=bucket)["ReplicationConfiguration"]

    settings(console, bucket)
    rows = console.rows("Replication rules")
    expect(rows).to_contain_text([f"{MARKUP}Disableda&$'/k=vDRClass GLACIER"])
    console.button("Add replication rule").click()
    console.submit("Add", {"Name": "new", "Prefix": "$&<*", "Replicate delete markers": True})
    expect(console.page.get_by_role("dialog").get_by_role("alert")).to_contain_text("wildcard")
    assert stored() == original
    console.submit("Add", {"Prefix": r"$&<\*"})
    expect(rows).to_contain_text([MARKUP, "new$&<*DRDelete markers"])
    assert stored()["Rules"][0] == rule and stored()["Rules"][1]["Priority"] == 8
    expect(panel(console, "Replication")).to_contain_text("0 queued")
    panel(console, "Replication").scroll_into_view_if_needed()
    console.screenshot("bucket-replication")
    console.button("Remove replication rule new").click()
    console.submit("Remove")
    expect(rows).to_have_count(1)
    assert stored() == original
    console.button(f"Remove replication rule {MARKUP}").click()
    console.submit("Remove")
    expect(panel(console, "Replication")).to_contain_text("No replication rules")


def test_a_missing_permission_is_a_note(console, server, bucket, tmp_path):
    actions = ["s3:GetBucketPolicy", "s3:GetReplicationConfiguration"]
    actions.append("s3:PutReplicationConfiguration")
    statement = {"Effect": "Allow", "Action": actions, "Resource": "arn:aws:s3:::*"}
    (tmp_path / "p").write_text(json.dumps({"Version": "2012-10-17", "Statement": [statement]}))
    server.admin("policy", "add", "narrow", tmp_path / "p")
    page = settings(console, bucket, *server.add_user("narrow", "narrow"))
    expect(console.button("Edit bucket policy")).to_be_disabled()
    for name in ["Public access block", "Object ownership", "ACL", "Object lock"]:
        expect(panel(console, name)).to_contain_text("Requires the s3:Get")
        expect(panel(console, name).get_by_role("button")).to_have_count(0)
    expect(page.get_by_role("alert")).to_have_count(0)
    console.button("Add replication rule").click()
    console.submit("Add", {"Name": "mine", "Remote": "DR"})
    expect(refusal(console)).to_contain_text("not authorized to use the remote")


def test_a_missing_bucket_is_not_shown_as_unconfigured(console):
    settings(console, "missing")
    expect(panel(console, "Bucket policy")).to_contain_text("does not exist")


def test_an_expression_warns_in_the_search_the_dry_run_and_the_job(console, bucket):
    console.login()
    page = console.open("#/search", bucket=bucket, expression=f"key LIKE '{MARKUP}é'")
    advice = f"write key ILIKE '{MARKUP}é'"
    expect(panel(console, "Results")).to_contain_text(advice)
    console.button("Recall all").click()
    expect(page.get_by_role("dialog")).to_contain_text(advice)
    console.open("#/jobs").get_by_role("button", name="(dry run)").click()
    expect(page.get_by_role("dialog")).to_contain_text(advice)


def test_the_filters_find_both_forms_of_an_accent_and_get_no_warning(console, s3, bucket):
    for form in ["NFC", "NFD"]:
        word = unicodedata.normalize(form, "Café")
        s3.put_object(Bucket=bucket, Key=f"{word}*?", Body=b"x", ContentType="image/png")
        tags = {"TagSet": [{"Key": "place", "Value": word}]}
        s3.put_object_tagging(Bucket=bucket, Key=f"{word}*?", Tagging=tags)
    console.login()
    filters = {"name": "café*?", "tag": "place=Café", "type": "image", "size": "1"}
    console.open("#/search", bucket=bucket, since="2020-01-01", location="local", **filters)
    expect(console.rows("Results")).to_have_count(2)
    expect(panel(console, "Results").locator(".banner")).to_have_count(0)


def test_a_policy_shows_its_warning(console):
    idle = {"name": "idle", "built_in": False, "attached_to": [], "document": "{}"}
    console.mock("**/admin/v1/policies", [idle | {"warning": MARKUP}])
    console.login()
    page = console.open("#/policies")
    expect(console.rows("Policies")).to_contain_text("Ineffective Deny")
    console.button("idle").click()
    expect(page.get_by_role("dialog")).to_contain_text(MARKUP)
