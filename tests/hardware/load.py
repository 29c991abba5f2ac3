"""S3 load, in which every byte that is read is compared with what was written."""

import random
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager

import boto3
from botocore.config import Config
from guest import wait_for

BUCKET = "load"
# An inline object, a part of a stripe, and whole stripes.
SIZES = (1_000, 200_000, 1_300_000)


def content(number):
    return random.Random(number).randbytes(SIZES[number % len(SIZES)] + number)


class Load:
    def __init__(self, guest):
        user, password = guest.keys()
        # Without retries, a single request that fails or stalls fails the test.
        config = Config(retries={"total_max_attempts": 1}, read_timeout=120, proxies={})
        self.s3 = boto3.client(
            "s3",
            endpoint_url=guest.s3,
            region_name="us-east-1",
            aws_access_key_id=user,
            aws_secret_access_key=password,
            config=config,
        )
        self.s3.create_bucket(Bucket=BUCKET)
        # The objects from 0 up to this number are acknowledged.
        self.count = 0
        self.worker = None

    def write(self):
        self.s3.put_object(Bucket=BUCKET, Key=str(self.count), Body=content(self.count))
        self.count += 1

    def verify(self, number):
        body = self.s3.get_object(Bucket=BUCKET, Key=str(number))["Body"].read()
        if body != content(number):
            raise ValueError(f"object {number} has wrong bytes")

    def verify_all(self):
        for number in range(self.count):
            self.verify(number)

    def progress(self):
        """Waits until the background load has written objects of each size."""
        goal = self.count + 2 * len(SIZES)
        wait_for(lambda: self.count >= goal or (self.worker.done() and self.worker.result()))

    @contextmanager
    def running(self, pause=3):
        """Writes and reads in the background during the block, and raises any error after it."""
        stop = threading.Event()

        def work():
            while not stop.wait(pause):
                self.write()
                self.verify(random.randrange(self.count))

        with ThreadPoolExecutor(1) as pool:
            self.worker = pool.submit(work)
            try:
                yield
            finally:
                stop.set()
        self.worker.result()
