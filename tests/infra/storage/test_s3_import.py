"""Several threads may import obstore at once, for a process's first requests to a bucket."""

import subprocess
import sys

PROGRAM = """
import sys
from concurrent.futures import ThreadPoolExecutor, wait

from infra.storage import s3

def get_client():
    with s3._request(s3.S3Path("bucket", "key")):  # sends nothing
        pass

def interrupt_import(event, arguments):
    global has_interrupted, second
    if event == "import" and arguments[0] == "obstore.store" and not has_interrupted:
        has_interrupted = True
        second = pool.submit(get_client)
        wait([second], timeout=0.2)  # the second thread blocks until this one finishes the import

has_interrupted = False
with ThreadPoolExecutor() as pool:
    sys.addaudithook(interrupt_import)
    get_client()
    second.result()
"""
"""It needs a new process, which has not imported obstore yet."""


def test_two_threads_can_make_their_first_request_to_a_bucket_at_once(monkeypatch):
    monkeypatch.setenv("AWS_ENDPOINT_URL", "http://127.0.0.1:1")
    monkeypatch.setenv("AWS_ACCESS_KEY_ID", "id")
    monkeypatch.setenv("AWS_SECRET_ACCESS_KEY", "secret")
    subprocess.run([sys.executable, "-c", PROGRAM], check=True, timeout=60)
