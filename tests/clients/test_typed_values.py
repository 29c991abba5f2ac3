"""Commands and the console read typed values as people mean them, or warn."""

import os
import subprocess
import threading
from http.server import BaseHTTPRequestHandler, HTTPServer

import cluster


def command(url, *words):
    env = os.environ | cluster.LOGIN | {"ENFILADE_ADMIN": url}
    line = [os.environ["ENFILADE"], *words]
    return subprocess.run(line, env=env, capture_output=True, text=True, timeout=60, check=False)


class WithoutRoutes(BaseHTTPRequestHandler):
    def do_GET(self):
        self.rfile.read(int(self.headers.get("Content-Length", 0)))
        self.send_error(404)

    do_POST = do_GET


def test_only_a_server_without_identities_is_called_too_old(server):
    missing = command(server.url("admin"), "user", "remove", "no such route").stderr
    assert "does not exist" in missing and "too old" not in missing
    with HTTPServer(("127.0.0.1", 0), WithoutRoutes) as old:
        threading.Thread(target=old.serve_forever, daemon=True).start()
        refusal = command(f"http://127.0.0.1:{old.server_port}", "user", "remove", "ann").stderr
        old.shutdown()
    assert "too old" in refusal
