"""The clients of the benchmark: `client.py ACTION MODEL SERVER_PID`, with the endpoint and the keys in the environment.

A measurement prints its wall time, the CPU time of the server and of the client, and the SHA-256 of the data.
Each action imports its own libraries, before the clocks start.
"""

import hashlib
import os
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from torch import Tensor

BUCKET = "huggingface"


@contextmanager
def measured(server_pid: int) -> Iterator[None]:
    # The result of clock_getcpuclockid(3) on Linux. Python lacks that function.
    server_clock = (~server_pid << 3) | 2

    def clocks() -> list[float]:
        return [time.monotonic(), time.clock_gettime(server_clock), sum(os.times()[:4])]

    before = clocks()
    yield
    print(*(end - start for start, end in zip(before, clocks(), strict=True)))


def sha256_of(tensors: dict[str, "Tensor"]) -> str:
    digest = hashlib.sha256()
    for name in sorted(tensors):
        digest.update(name.encode())
        digest.update(tensors[name].numpy())
    return digest.hexdigest()


def hf_download(model: str) -> None:
    hf = [sys.executable, "-m", "huggingface_hub.cli.hf"]
    subprocess.run([*hf, "download", model], check=True, stdout=subprocess.DEVNULL)


def downloaded_shards() -> list[Path]:
    return sorted(Path(os.environ["HF_HOME"]).glob("hub/*/snapshots/*/*.safetensors"))


def stream(model: str, server_pid: int) -> None:
    # The streamer would import this, and boto3 with it, at its first listing.
    import runai_model_streamer_s3.files.files  # noqa: F401
    from runai_model_streamer import SafetensorsStreamer, list_safetensors

    with measured(server_pid), SafetensorsStreamer() as streamer:
        streamer.stream_files(list_safetensors(f"s3://{BUCKET}/{model}/"), owned=True)
        tensors = dict(streamer.get_tensors())
    print(sha256_of(tensors))


def load(model: str, server_pid: int, fetch: Callable[[str], object] = hf_download) -> None:
    from safetensors.torch import load_file

    tensors = {}
    with measured(server_pid):
        fetch(model)
        for shard in downloaded_shards():
            # `load_file` only maps the file, and reads no tensor.
            tensors.update((name, tensor.clone()) for name, tensor in load_file(shard).items())
    print(sha256_of(tensors))


def load_in_process(model: str, server_pid: int) -> None:
    from huggingface_hub import snapshot_download

    load(model, server_pid, snapshot_download)


def download(model: str, server_pid: int) -> None:
    with measured(server_pid):
        hf_download(model)
    [shard] = downloaded_shards()
    with shard.open("rb") as file:
        print(hashlib.file_digest(file, "sha256").hexdigest())


def upload(model: str, _server_pid: int) -> None:
    """Copies the shards in the working directory into a new bucket."""
    import boto3
    from botocore.config import Config

    s3 = boto3.client("s3", config=Config(s3={"addressing_style": "path"}))
    s3.create_bucket(Bucket=BUCKET)
    for shard in Path().glob("*.safetensors"):
        with shard.open("rb") as file:
            s3.put_object(Bucket=BUCKET, Key=f"{model}/{shard.name}", Body=file)


if __name__ == "__main__":
    actions = {action.__name__: action for action in (stream, load, load_in_process, download, upload)}
    actions[sys.argv[1]](sys.argv[2], int(sys.argv[3]))
