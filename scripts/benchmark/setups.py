"""The clusters that `make bench` compares, each with the same protection."""

import socket
import ssl
import time
from http.client import HTTPConnection

from .cases import WARM_UP, Layout
from .load import run_load
from .processes import Failure
from .servers import Enfilade, Minio, Servers, http_get

# The case measures a lasting outage, not the moment of the failure.
OUTAGE_SECONDS = 5


class Setup(Servers):
    layout: Layout

    def start(self, layout: Layout) -> None:
        """Starts the processes, without waiting for them."""
        raise NotImplementedError

    def prepare(self, generator: str) -> None:
        """Waits until the cluster is ready to be measured."""
        raise NotImplementedError

    def kill_node(self) -> None:
        raise NotImplementedError

    def stop_node(self) -> None:
        self.kill_node()
        time.sleep(OUTAGE_SECONDS)
        self.settle()


class EnfiladeSetup(Enfilade, Setup):
    def start(self, layout: Layout) -> None:
        self.layout = layout
        flags = ["--processes", "--enclosures", str(layout.nodes), "--profile", layout.profile]
        flags += ["--drives", str(layout.drives_per_node)]
        self.launch(*flags, *(["--tls-required"] if self.tls else []))

    def prepare(self, generator: str) -> None:
        self.wait_ready()
        goal = "require TLS from each other" if self.tls else "talk in plaintext"
        self.wait_until(goal, self.has_transport)
        self.wait_until("accept writes", lambda: run_load(self, generator, WARM_UP, 1))

    def has_transport(self) -> bool:
        """Whether the cluster reports the wanted mode, and each node's response agrees."""
        status = self.command("cluster", "tls", "status")
        addresses = [one["shard_address"] for one in self.run_file["enclosures"]]
        nodes = (HTTPConnection(address, timeout=5) for address in addresses)
        return status == f"mutual TLS: {'required' if self.tls else 'off'}\n" and all(
            (b"requires mutual TLS" in http_get(node, "/")[1]) == self.tls for node in nodes
        )

    def kill_node(self) -> None:
        """Stops the enclosure whose share of data fragments is closest to the average.

        An enclosure with only parity would not be missed. MinIO rotates its fragments by object.
        """
        volumes = self.admin("volume", "list")
        # A volume's size is reported late, so volumes that all look empty count equally.
        weights = [1 + volume["bytes"] for volume in volumes]

        def distance(enclosure: int) -> float:
            holds_data = sum(
                weight
                for volume, weight in zip(volumes, weights, strict=True)
                for member in volume["members"][: self.layout.data]
                if member and member["enclosure"] == enclosure
            )
            return float(abs(holds_data / sum(weights) - 1 / self.layout.expansion))

        chosen = min((one["id"] for one in self.run_file["enclosures"]), key=distance)
        self.command("enclosure", "stop", str(chosen), "--kill")

        # If the enclosure led the root group, this also waits for the election.
        def is_missed() -> bool:
            states = {one["id"]: one["state"] for one in self.admin("status")["enclosures"]}
            return bool(states[chosen] != "up")

        self.wait_until("notice the outage", is_missed)

    def cipher_suites(self) -> dict[str, str]:
        """The suites that the gateway and a node choose when a client offers all."""
        node = self.run_file["enclosures"][0]["shard_address"]
        return {"clients": negotiate(self.address), "nodes": negotiate(node)}


def negotiate(address: str) -> str:
    # Nothing is sent after the handshake, so the certificate does not matter.
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    host, _, port = address.rpartition(":")
    try:
        with context.wrap_socket(socket.create_connection((host, int(port)), 10)) as connection:
            return (connection.cipher() or ("",))[0]
    except OSError as error:
        raise Failure(f"no TLS handshake with {address}: {error}") from None


class MinioSetup(Minio, Setup):
    def start(self, layout: Layout) -> None:
        self.layout = layout
        self.launch(layout.nodes, layout.drives_per_node, layout.parity)

    def prepare(self, generator: str) -> None:
        # MinIO accepts writes with a quorum of drives, while it still connects to the others.
        def uses_every_drive() -> None:
            counts = (len(list(one.glob("enfilade-bench-*/*/xl.meta"))) for one in self.drives)
            complete.append(min(counts) >= WARM_UP.objects)

        def warm_up() -> bool:
            run_load(self, generator, WARM_UP, 1, during=uses_every_drive)
            return complete[-1]

        complete: list[bool] = []
        self.wait_ready()
        self.wait_until("write to every drive", warm_up)

    def kill_node(self) -> None:
        self.servers[-1].kill()
        self.servers.pop().wait()
