#!/usr/bin/env python3
"""Writes v2 and v3 keys to a cluster as the guide's user `app`, and records each acknowledged write in a file.

  writer.py write HOST...    writes until it is stopped, and goes to the next host after an error
  writer.py verify HOST...   fails unless each host has every recorded write
"""
import base64
import http.client
import itertools
import json
import ssl
import sys
import time

RECORD = "acknowledged"
USER, PASSWORD = "app", "typed"
PREFIX, PREFIX_END = "/app/writes/", "/app/writes0"
PAUSE_SECONDS = 0.05
TIMEOUT_SECONDS = 30


def encode(text):
    return base64.b64encode(text.encode()).decode()


def decode(text):
    return base64.b64decode(text).decode()


class Member:
    """A connection to one member. Each value is the last part of its key."""

    def __init__(self, host):
        context = ssl.create_default_context(cafile="prod/admin/ca.pem")
        self.connection = http.client.HTTPSConnection(host, 2379, timeout=TIMEOUT_SECONDS, context=context)
        self.token = self.call("POST", "/v3/auth/authenticate", json.dumps({"name": USER, "password": PASSWORD}), {})["token"]

    def call(self, method, path, body, headers):
        self.connection.request(method, path, body, headers)
        response = self.connection.getresponse()
        if response.status not in (200, 201):
            raise http.client.HTTPException(f"{method} {path}: {response.status} {response.read()}")
        return json.load(response)

    def v2(self, method, path, body=None):
        headers = {"Authorization": f"Basic {encode(f'{USER}:{PASSWORD}')}", "Content-Type": "application/x-www-form-urlencoded"}
        return self.call(method, f"/v2/keys{path}", body, headers)

    def v3(self, path, **fields):
        body = json.dumps({name: encode(value) for name, value in fields.items()})
        return self.call("POST", f"/v3/kv/{path}", body, {"Authorization": self.token})

    def put(self, api, value):
        if api == "v2":
            self.v2("PUT", PREFIX + value, f"value={value}")
        else:
            self.v3("put", key=PREFIX + value, value=value)

    def contents(self):
        nodes = self.v2("GET", f"{PREFIX}?quorum=true")["node"]["nodes"]
        pairs = self.v3("range", key=PREFIX, range_end=PREFIX_END)["kvs"]
        return {("v2", n["key"], n["value"]) for n in nodes} | {("v3", decode(p["key"]), decode(p["value"])) for p in pairs}


def write(hosts):
    with open(RECORD, "a", buffering=1) as record:
        for host in itertools.cycle(hosts):
            try:
                member = Member(host)
                for api in itertools.cycle(("v2", "v3")):
                    value = str(time.time_ns())
                    member.put(api, value)
                    record.write(f"{api} {value}\n")
                    time.sleep(PAUSE_SECONDS)
            except (OSError, http.client.HTTPException) as error:
                print(f"{host}: {error}", flush=True)
                time.sleep(PAUSE_SECONDS)


def verify(hosts):
    with open(RECORD) as record:
        expected = {(api, PREFIX + value, value) for api, value in map(str.split, record)}
    assert expected
    for host in hosts:
        if lost := expected - Member(host).contents():
            sys.exit(f"{host} lacks {len(lost)} acknowledged writes, such as {min(lost)}")
    print(f"verify: {len(expected)} writes on {len(hosts)} members")


match sys.argv[1:]:
    case ["write", *hosts] if hosts:
        write(hosts)
    case ["verify", *hosts] if hosts:
        verify(hosts)
    case _:
        sys.exit(__doc__)
