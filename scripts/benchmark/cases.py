"""The cases of `make bench`, and the clusters that they run on."""

from dataclasses import dataclass

KIB, MIB, GIB = 1 << 10, 1 << 20, 1 << 30
# As in the loads `range` and `multipart` of `enfilade bench s3`.
RANGE_LEN, CONCURRENT_PARTS = MIB, 10


@dataclass(frozen=True)
class Layout:
    """A cluster with one process for each node, and one drive for each fragment."""

    data: int
    parity: int
    nodes: int
    # One node stops between the upload of the objects and the load.
    stops_node: bool = False

    @property
    def profile(self) -> str:
        return f"{self.data}+{self.parity}"

    @property
    def drives_per_node(self) -> int:
        return (self.data + self.parity) // self.nodes

    @property
    def expansion(self) -> float:
        return (self.data + self.parity) / self.data


STANDARD, WIDE, STOPPED = Layout(4, 2, 6), Layout(12, 4, 8), Layout(4, 2, 6, stops_node=True)


@dataclass(frozen=True)
class Case:
    title: str
    load: str
    size: int
    clients: int
    objects: int
    layout: Layout = STANDARD
    encrypted: bool = False

    @property
    def request_bytes(self) -> int:
        return RANGE_LEN if self.load == "range" else self.size

    @property
    def is_large(self) -> bool:
        return self.request_bytes >= MIB

    @property
    def units(self) -> tuple[str, str]:
        """The units of the rate and of the CPU time."""
        return ("MiB/s", "s/GiB") if self.is_large else ("requests/s", "ms/request")

    def figures(self, run: dict[str, float]) -> tuple[float, float]:
        """The rate and the CPU time of a run, in `units`."""
        rate, cpu = run["requests"] / run["seconds"], run["cpu_seconds"] / run["requests"]
        if self.is_large:
            return rate * self.request_bytes / MIB, cpu * GIB / self.request_bytes
        return rate, cpu * 1e3


LARGE = {
    "put-64MiB": Case("PUT 64 MiB", "put", 64 * MIB, 1, 4),
    "get-64MiB": Case("GET 64 MiB", "get", 64 * MIB, 1, 4),
    "put-10MiB": Case("PUT 10 MiB", "put", 10 * MIB, 8, 32),
    "get-10MiB": Case("GET 10 MiB", "get", 10 * MIB, 8, 32),
    "put-1MiB": Case("PUT 1 MiB", "put", MIB, 16, 64),
    "get-1MiB": Case("GET 1 MiB", "get", MIB, 16, 64),
}
SMALL = {
    "put-64KiB": Case("PUT 64 KiB", "put", 64 * KIB, 32, 256),
    "get-64KiB": Case("GET 64 KiB", "get", 64 * KIB, 32, 128),
    "put-4KiB": Case("PUT 4 KiB", "put", 4 * KIB, 64, 256),
    "get-4KiB": Case("GET 4 KiB", "get", 4 * KIB, 64, 128),
    "head": Case("HEAD", "head", 4 * KIB, 64, 128),
    "list": Case("LIST of 1,000", "list", 4 * KIB, 8, 1000),
}
VARIANTS = {
    "put-sse": Case("PUT 10 MiB, SSE-S3", "put", 10 * MIB, 8, 32, encrypted=True),
    "get-sse": Case("GET 10 MiB, SSE-S3", "get", 10 * MIB, 8, 32, encrypted=True),
    "range": Case("GET 1 MiB of 64 MiB", "range", 64 * MIB, 8, 8),
    "multipart": Case("Multipart 128 MiB", "multipart", 128 * MIB, 1, 2),
    "put-wide": Case("PUT 10 MiB, 12+4", "put", 10 * MIB, 8, 32, WIDE),
    "get-wide": Case("GET 10 MiB, 12+4", "get", 10 * MIB, 8, 32, WIDE),
    "get-stopped": Case("GET 10 MiB, node down", "get", 10 * MIB, 8, 32, STOPPED),
}
GROUPS = {"large": LARGE, "small": SMALL, "variants": VARIANTS}
CASES = LARGE | SMALL | VARIANTS
WARM_UP = Case("warm-up", "get", MIB, 8, 8)
