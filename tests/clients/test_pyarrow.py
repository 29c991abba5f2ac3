import random

import pyarrow as pa
import pyarrow.dataset as ds
import pyarrow.parquet as pq
import pytest
from pyarrow import fs


@pytest.fixture
def store(server):
    return fs.S3FileSystem(
        endpoint_override=f"http://{server.address}",
        access_key=server.user,
        secret_key=server.password,
    )


def test_a_partitioned_parquet_dataset_is_written_read_and_replaced(store, bucket):
    cities = ["Oslo", "São Paulo", "a+b/c"]
    rows = [{"id": n, "city": cities[n % 3], "year": 2020 + n % 2} for n in range(6000)]
    root = f"{bucket}/trips"

    def write(rows, **options):
        table = pa.Table.from_pylist(rows)
        pq.write_to_dataset(table, root, ["city", "year"], filesystem=store, **options)

    def read(**options):
        dataset = ds.dataset(root, filesystem=store, partitioning="hive")
        assert len(dataset.files) == 6
        return dataset.to_table(**options).sort_by("id").to_pylist()

    write(rows)
    assert read() == rows
    oslo = [row for row in rows if row["city"] == "Oslo"]
    assert read(filter=ds.field("city") == "Oslo") == oslo

    write(oslo[:10], existing_data_behavior="delete_matching")
    assert read() == [row for row in rows if row["city"] != "Oslo" or row in oslo[:10]]

    store.delete_dir(root)
    assert store.get_file_info(fs.FileSelector(bucket, recursive=True)) == []


def test_a_parquet_file_of_several_parts_is_read_by_column(store, bucket):
    blobs = [random.Random(n).randbytes(1 << 20) for n in range(24)]
    table = pa.table({"id": list(range(24)), "blob": blobs})
    path = f"{bucket}/large.parquet"
    pq.write_table(table, path, filesystem=store, row_group_size=4)
    assert pq.read_table(path, filesystem=store).equals(table)
    assert pq.read_table(path, filesystem=store, columns=["id"]).equals(table.select(["id"]))
