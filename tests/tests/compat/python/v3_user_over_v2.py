"""python-etcd as a user of v3 who may read and write the keys below /app/.

The argument is the port of a member. At the end, it prints the values of a wait until that fails, and then the error of a read.
"""
import sys
from collections.abc import Callable

import etcd
from etcd import auth


def client(**options: str | bool) -> etcd.Client:
    return etcd.Client(host="127.0.0.1", port=int(sys.argv[1]), **options)


def ensure_refused(call: Callable[[], object]) -> None:
    try:
        call()
    except etcd.EtcdInsufficientPermissions:
        return
    raise AssertionError("it is not refused")


app = client(username="app", password="word", allow_reconnect=True)
assert len(app.machines) == 1 and app.leader["name"] and auth.Auth(app).active
app.write("/app/key", "a", prevExist=False, ttl=600)
app.write("/app/key", "b", prevValue="a", ttl=600)
app.refresh("/app/key", 900)
assert app.read("/app/key").value == "b"
app.write("/app/dir", None, dir=True)
job = app.write("/app/dir", "job", append=True)
assert {node.key for node in app.read("/app", recursive=True).leaves} == {"/app/key", job.key}
app.delete("/app/dir", recursive=True)
assert app.pop("/app/key").value == "b"

ensure_refused(lambda: app.write("/apple", "x"))
ensure_refused(lambda: app.read("/", recursive=True))
ensure_refused(lambda: app.watch("/other", timeout=20))
ensure_refused(lambda: auth.EtcdUser(app, "root").names)
ensure_refused(lambda: client().read("/app"))
ensure_refused(lambda: client(username="app", password="wrong").read("/app"))

try:
    for event in app.eternal_watch("/app", recursive=True):
        print(event.value, flush=True)
except etcd.EtcdException as error:
    print(f"the wait has ended: {error!r}", file=sys.stderr)
client(username="app", password="word").read("/app")
