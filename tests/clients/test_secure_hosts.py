"""A cluster from `cluster create` and `join` alone gives nothing away on its network. Needs root."""

import json
import os
import ssl
import subprocess
from contextlib import ExitStack, contextmanager
from pathlib import Path
from urllib.error import HTTPError
from urllib.request import urlopen

import browser
import hosts
import monitoring
import nas
import pytest
from hosts import content, guide_command, has_settled, verified_load
from playwright.sync_api import expect

from cluster import TIMEOUT, run, wait_for

BUCKET, VOLUME = "unreleased-feature", "unreleased-volume"
MARK = b"a frame of the film"
# Every fragment has the mark, and the noise keeps it from being compressed.
BODY = b"".join(MARK + os.urandom(1000) for _ in range(2000))


@contextmanager
def capture(file):
    """Records all packets on the bridge."""
    command = ["tcpdump", "-i", "switch", "-n", "--immediate-mode", "-B", "524288", "-Z", "root"]
    with subprocess.Popen([*command, "-w", file], stderr=subprocess.PIPE, text=True) as tcpdump:
        assert "listening on" in tcpdump.stderr.readline()
        try:
            yield
        finally:
            tcpdump.terminate()
        assert "\n0 packets dropped by kernel" in tcpdump.stderr.read()


def trust_in_chromium(authority):
    store = Path.home() / ".pki/nssdb"
    store.mkdir(parents=True, exist_ok=True)
    name = os.urandom(4).hex()
    run("certutil", "-d", f"sql:{store}", "-A", "-t", "C,,", "-n", name, "-i", authority)


class Site:
    """The users of a cluster, in a network namespace that is not one of its hosts."""

    def __init__(self, stack, network, gateway):
        self.network, self.gateway, self.folder = network, gateway, network.folder
        first = network.hosts[0]
        key = json.loads(first.run("enfilade user add alice --json"))
        first.run("enfilade policy attach readwrite --user alice")
        self.alice = key["access_key"], key["secret_key"]
        self.secrets = {self.alice[1], network.token}
        self.rounds = 0
        (self.folder / "frame").write_bytes(BODY)
        gateway.client().create_bucket(Bucket=BUCKET)

        first.operate(guide_command("enfilade monitoring"))
        config = self.folder / "monitor/prometheus/prometheus.yml"
        self.secrets.add(json.loads(config.with_name("login.json").read_text())["secret_key"])
        self.prometheus = stack.enter_context(monitoring.serve(self.folder, config))

        disk = stack.enter_context(nas.disk(self.folder))
        self.volume = nas.Volume(self, disk.path / "volume", self.folder / "mount", VOLUME)
        first.operate(f"enfilade nas init {VOLUME} --backing {self.volume.backing}")
        stack.enter_context(self.volume.mounted())

    def url(self, port):
        return getattr(self.gateway, port)

    def client(self, _):
        return self.gateway.client(self.alice)

    def check(self):
        """Uses each kind of client once."""
        self.rounds += 1
        name, gateway = f"frame-{self.rounds}", self.gateway
        self.secrets |= {gateway.keys()[1], gateway.run("enfilade cluster token").strip()[-32:]}
        copy = f"aws s3 cp frame s3://{BUCKET}/{name}; aws s3 cp s3://{BUCKET}/{name} {name}"
        for host in (gateway, self.network.hosts[-1]):
            host.operate(copy, self.alice)
            assert (self.folder / name).read_bytes() == BODY

        trust_in_chromium(gateway.save_authority())
        with browser.launch(gateway.address) as chromium, browser.visit(chromium, self) as console:
            console.login(*gateway.keys())
            expect(console.open("#/objects", bucket=BUCKET).get_by_text(name)).to_be_visible()

        (self.volume.path / name).write_bytes(BODY)
        self.volume.run("migrate")
        assert self.volume.state(name) == "migrated"
        assert (self.volume.path / name).read_bytes() == BODY

        def is_fresh():
            return len(self.prometheus.query("up == 1 and timestamp(up) > " + now))

        now = self.prometheus.api("query", query="time()")["result"][1]
        wait_for(lambda: is_fresh() == len(self.network.hosts))
        assert self.prometheus.query(f'{{bucket="{BUCKET}"}}')

    def certificates(self):
        addresses = [(host.address, 9000) for host in self.network.hosts]
        return {ssl.get_server_certificate(address) for address in addresses}


def refusal(url, authority=None):
    context = ssl.create_default_context(cafile=authority)
    with pytest.raises(HTTPError) as refused:
        urlopen(url, context=context, timeout=TIMEOUT)
    return refused.value.code, refused.value.read().decode()


def assert_closed(host):
    for port in (9000, 9001):
        status, text = refusal(f"http://{host.address}:{port}/")
        assert status == 400 and "https://" in text and "10.77.0.254" in text
    assert refusal(f"{host.admin}/metrics", host.save_authority())[0] == 401
    host.await_node()


def replace_authority(site):
    first, before = site.network.hosts[0], site.certificates()
    first.run("enfilade security rotate-ca")
    first.operate(guide_command("enfilade monitoring"))
    assert first.save_authority().read_text().count("BEGIN") == 2
    (stored,) = site.volume.backing.rglob("ca.crt")
    wait_for(lambda: stored.read_text().count("BEGIN") == 2)
    first.run("enfilade security rotate-ca --overlap 0")
    assert not site.certificates() & before


def test_four_enclosures_and_a_gateway_stay_private_through_growth_and_new_secrets(tmp_path):
    packets = tmp_path / "packets"
    with hosts.start(tmp_path) as network, capture(packets), ExitStack() as stack:
        first = network.create()
        second, *_ = [network.join() for _ in range(3)]
        gateway = network.join_gateway()
        wait_for(lambda: has_settled(gateway, enclosures=4, replicas=3))
        site = Site(stack, network, gateway)
        site.check()

        with verified_load(gateway, second, site.alice):
            fifth = network.join()
            wait_for(lambda: has_settled(fifth, enclosures=5, replicas=5))
            old = first.keys()
            password = second.run("enfilade security root-password --generate").strip()
            assert {host.keys() for host in network.hosts} == {(old[0], password)}
            with pytest.raises(AssertionError, match="password is wrong"):
                gateway.operate("enfilade status", old)
            gateway.run("enfilade cluster token rotate")

            # A new name makes every process renew its certificate.
            before = site.certificates()
            first.run("enfilade security set --name s3.studio.test")
            assert not site.certificates() & before
            site.check()
            replace_authority(site)
            site.check()

        for host in network.hosts:
            assert_closed(host)
        assert site.prometheus.query("min_over_time(up[1h]) == 0") == []
        codes = {finding["code"] for finding in first.status()["findings"]}
        assert not codes & {"setting_overridden", "setting_unapplied", "root_passwords_differ"}

    recorded = packets.read_bytes()
    # The capture has the traffic between the hosts, and would show plaintext.
    assert run("tcpdump", "-nr", packets, "-c", "1", f"src {second.address} and port 7002")
    assert len(recorded) > 10 * len(BODY) and b"/health/ready" in recorded
    private = [MARK, content(1)[:32], *(text.encode() for text in (BUCKET, VOLUME, *site.secrets))]
    assert [text for text in private if text in recorded] == []
