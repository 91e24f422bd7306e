"""Uses python-etcd before and after the file `off` appears. Arguments: the port of a proxy, and the folder of certificates."""

import os
import queue
import sys
import threading
import time

import etcd


def connect():
    tls = {"protocol": "https", "ca_cert": sys.argv[2] + "ca.pem", "cert": (sys.argv[2] + "root.pem", sys.argv[2] + "root.key")}
    return etcd.Client(host="127.0.0.1", port=int(sys.argv[1]), allow_reconnect=False, read_timeout=0, **tls)


client, events, acknowledged, sent = connect(), queue.Queue(), [], 0
start = client.write("/jobs", None, dir=True).modifiedIndex + 1


def watch():
    try:
        for event in connect().eternal_watch("/jobs", index=start, recursive=True):
            events.put(event.value)
    except Exception as error:
        events.put(error)


def append():
    global sent
    sent += 1
    try:
        key = client.write("/jobs", str(sent), append=True).key
    except etcd.EtcdException as error:
        # The error must be an answer, and not a lost connection.
        assert error.payload and error.payload["status"] in (500, 502), repr(error)
        return
    assert client.read(key, quorum=True).value == str(sent)
    acknowledged.append(str(sent))


threading.Thread(target=watch, daemon=True).start()
while len(acknowledged) < 10:
    append()
print("before:", len(acknowledged), flush=True)
while not os.path.exists("off"):
    time.sleep(0.01)
while len(acknowledged) < 30:
    append()

stored = [leaf.value for leaf in client.read("/jobs", sorted=True, quorum=True).leaves]
assert len(set(stored)) == len(stored) and set(acknowledged) <= set(stored), (stored, acknowledged)
seen = [events.get(timeout=30) for _ in stored]
assert seen == stored, (seen, stored)
print("after:", len(acknowledged), "of", sent, flush=True)
