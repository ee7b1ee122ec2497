"""Prints vectors.txt: requests that botocore has signed at a fixed time. It sends nothing."""
import datetime
from unittest import mock

import botocore.config
import botocore.session

NOW = 1_800_000_000
ENDPOINT = "http://127.0.0.1:8085"
FILE = dict(Bucket="models", Key="org/model/config.json")
CALLS = [
    ("get_object", FILE),
    ("head_object", dict(FILE, Key="org/model@refs/pr/1/a b+c%2F&=?#~*é//../x")),
    ("get_object", dict(FILE, PartNumber=1, VersionId="null", ResponseContentDisposition='attachment; filename="a+b c"')),
    ("list_objects", dict(Bucket="models", Prefix="org/a b+é", Delimiter="")),
    ("list_objects_v2", dict(Bucket="models", Prefix="org/", Delimiter="/")),
    ("list_buckets", {}),
]


class Printed(Exception):
    """Ends a call before its request is sent."""


def show(method, url, headers):
    print(method, url.removeprefix(ENDPOINT))
    print("Host:", ENDPOINT.removeprefix("http://"))
    for name, value in headers.items():
        if not name.startswith(("User-Agent", "amz-sdk-")):
            print(f"{name}:", value.decode() if isinstance(value, bytes) else value)
    print()


def intercept(request, **_):
    show(request.method, request.url, request.headers)
    raise Printed


def client(region, version=None, session_token=None):
    s3 = botocore.session.get_session().create_client(
        "s3", region, endpoint_url=ENDPOINT, aws_access_key_id="team", aws_secret_access_key="secret", aws_session_token=session_token,
        config=botocore.config.Config(signature_version=version, retries={"max_attempts": 0}))
    s3.meta.events.register("before-send", intercept)
    return s3


date = datetime.datetime.fromtimestamp(NOW, datetime.UTC)
with mock.patch("time.time", lambda: NOW), mock.patch("botocore.auth.get_current_datetime", lambda: date):
    default = client("us-east-1")
    for name, arguments in CALLS + [("get_object", dict(FILE, Range="bytes=0-7", IfMatch='"a",   "b"')), ("get_bucket_location", dict(Bucket="models"))]:
        try:
            getattr(default, name)(**arguments)
        except Printed:
            pass
    for s3, calls in (default, CALLS), (client("auto", "s3v4"), CALLS), (client("us-east-1", session_token="a+b"), CALLS[:1]):
        for name, arguments in calls:
            show("HEAD" if name == "head_object" else "GET", s3.generate_presigned_url(name, arguments, 3600), {})
