#!/usr/bin/env python3
"""Writes v2 and v3 keys to the local member, and records each acknowledged write in a file in the working directory.

  client.py write PREFIX COUNT BYTES   writes COUNT keys with each API, and ends at the first error. BYTES is for v3
  client.py verify                     fails unless the member has every recorded write
"""
import base64
import http.client
import json
import random
import sys
import threading
from concurrent.futures import ThreadPoolExecutor

RECORD = "acknowledged"
# Appends to the shared folder are not atomic.
RECORD_LOCK = threading.Lock()
CONNECTIONS = 8
V2_BYTES = 100


def encode(data):
    return base64.b64encode(data).decode()


def value(api, key, size):
    data = random.Random(key).randbytes(int(size))
    return data.hex() if api == "v2" else encode(data)


def call(connection, method, path, body=None):
    connection.request(method, path, body, {"Content-Type": "application/x-www-form-urlencoded"})
    response = connection.getresponse()
    if response.status not in (200, 201):
        sys.exit(f"{method} {path}: {response.status} {response.read()}")
    return json.load(response)


def write(connection, api, key, size):
    text = value(api, key, size)
    if api == "v2":
        call(connection, "PUT", f"/v2/keys/{key}", f"value={text}")
    else:
        call(connection, "POST", "/v3/kv/put", f'{{"key":"{encode(key.encode())}","value":"{text}"}}')
    with RECORD_LOCK, open(RECORD, "a") as record:
        record.write(f"{api} {key} {size}\n")


def verify(connection, api, key, size):
    if api == "v2":
        found = call(connection, "GET", f"/v2/keys/{key}")["node"]
    else:
        found = call(connection, "POST", "/v3/kv/range", json.dumps({"key": encode(key.encode())})).get("kvs", [{}])[0]
    if found.get("value") != value(api, key, size):
        sys.exit(f"the acknowledged {api} write of {key} is lost")


def run_all(action, keys):
    def run_share(first):
        connection = http.client.HTTPConnection("127.0.0.1", 2379, timeout=120)
        for key in keys[first::CONNECTIONS]:
            action(connection, *key)

    assert keys
    with ThreadPoolExecutor(CONNECTIONS) as pool:
        list(pool.map(run_share, range(CONNECTIONS)))
    print(f"{action.__name__}: {len(keys)} keys")


match sys.argv[1:]:
    case ["write", prefix, count, size]:
        sizes = {"v2": V2_BYTES, "v3": size}
        run_all(write, [(api, f"{prefix}/{n}", sizes[api]) for n in range(int(count)) for api in sizes])
    case ["verify"]:
        with open(RECORD) as record:
            run_all(verify, [line.split() for line in record])
    case _:
        sys.exit(__doc__)
