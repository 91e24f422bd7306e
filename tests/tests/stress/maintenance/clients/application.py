"""Applications that use etcdctl, python-etcd or curl.

The first argument names the client. ../application.rs describes the other arguments and the output.
"""

import base64
import itertools
import json
import os
import signal
import subprocess
import sys
import threading
import time
from urllib.parse import urlencode, urlsplit

import etcd

CLIENT, PREFIX, ENDPOINTS, CA_FILE = sys.argv[1:5]
TTL = int(sys.argv[5])
USER, PASSWORD = "app", "word"
REQUEST_TIMEOUT = 10
RECONNECT_INTERVAL = 0.1
CURL = ["curl", "--disable", "--silent", "--show-error", "--no-buffer", "--noproxy", "*", "--cacert", CA_FILE]


class RequestError(Exception):
    """A request has failed."""


class LoginError(RequestError):
    """A member has refused the credentials."""


class IndexClearedError(RequestError):
    """v2 no longer has the events since the index of a wait."""


def report(kind, detail=""):
    # One system call, so that the lines of threads do not mix.
    os.write(1, f"{kind} {' '.join(str(detail).split())}\n".encode())


def start_thread(function, *arguments):
    threading.Thread(target=function, args=arguments, daemon=True).start()


def spawn(command):
    return subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, text=True)


def run(command):
    result = subprocess.run(command, stdin=subprocess.DEVNULL, capture_output=True, text=True, check=False)
    if result.returncode:
        raise RequestError(result.stderr + result.stdout)
    return result.stdout


def attempt(request, *arguments):
    """Sends a request once, and returns whether it has succeeded."""
    try:
        request(*arguments)
    except RequestError as error:
        report("login-lost" if isinstance(error, LoginError) else "failed", error)
        return False
    return True


def keep_renewing(renew, *arguments):
    while True:
        time.sleep(TTL / 4)
        attempt(renew, *arguments)


def encode(text):
    return base64.b64encode(text.encode()).decode()


def report_v3_events(name, events):
    for event in events:
        report(name, base64.b64decode(event["kv"]["value"]).decode())


class Etcdctl:
    """One process for the lease, the lock and each watch, and a new one for each write."""

    write_interval = 1

    def __init__(self):
        self.command = ["/usr/bin/etcdctl", f"--endpoints={ENDPOINTS}", f"--cacert={CA_FILE}", f"--user={USER}:{PASSWORD}"]
        self.command += [f"--dial-timeout={REQUEST_TIMEOUT}s", f"--command-timeout={REQUEST_TIMEOUT}s"]
        lease = run([*self.command, "lease", "grant", str(TTL)]).split()[1]
        reply = run([*self.command, "put", f"{PREFIX}/lease", "held", f"--lease={lease}", "--write-out=json"])
        self.start = json.loads(reply)["header"]["revision"] + 1
        start_thread(attempt, run, [*self.command, "lease", "keep-alive", lease])
        self.holder = spawn([*self.command, "lock", f"--ttl={TTL}", f"{PREFIX}/lock"])
        self.holder.stdout.readline()

    def write(self, value):
        run([*self.command, "put", f"{PREFIX}/busy/{value}", value])

    def watch(self, name):
        words = ["watch", "--prefix", f"{PREFIX}/{name}/", f"--rev={self.start}", "--write-out=json"]
        line = ""
        for line in spawn(self.command + words).stdout:
            if not line.startswith("progress notify"):
                report_v3_events(name, json.loads(line)["Events"] or [])
        raise RequestError(f"etcdctl has exited after {line}")


class CurlJson:
    """Uses one token until it is refused, and resumes a broken watch by revision."""

    write_interval = 0.5

    def __init__(self):
        self.log_in()
        lease, lock_lease = (self.call("lease/grant", TTL=TTL)["ID"] for _ in range(2))
        self.call("lock/lock", name=encode(f"{PREFIX}/lock"), lease=lock_lease)
        reply = self.call("kv/put", key=encode(f"{PREFIX}/lease"), value=encode("held"), lease=lease)
        self.start = int(reply["header"]["revision"]) + 1
        for held in (lease, lock_lease):
            start_thread(keep_renewing, self.renew, held)

    def log_in(self):
        self.token = self.call("auth/authenticate", name=USER, password=PASSWORD)["token"]

    def command(self, path, body):
        header = [] if path == "auth/authenticate" else ["--header", f"Authorization: {self.token}"]
        return [*CURL, *header, f"{ENDPOINTS}/v3/{path}", "--data", json.dumps(body)]

    def check_login(self, text):
        if "invalid auth token" in text:
            attempt(self.log_in)
            raise LoginError(text)

    def call(self, path, **body):
        text = run([*self.command(path, body), "--max-time", str(REQUEST_TIMEOUT)])
        self.check_login(text)
        try:
            reply = json.loads(text.partition("\n")[0])
        except ValueError as error:
            raise RequestError(f"{path}: {text}") from error
        if "header" not in reply.get("result", reply):
            raise RequestError(f"{path}: {text}")
        return reply

    def renew(self, lease):
        self.call("lease/keepalive", ID=lease)

    def write(self, value):
        self.call("kv/put", key=encode(f"{PREFIX}/busy/{value}"), value=encode(value))

    def watch(self, name):
        request = {"key": encode(f"{PREFIX}/{name}/"), "range_end": encode(f"{PREFIX}/{name}0")}
        request.update(start_revision=self.start, progress_notify=True)
        while True:
            with spawn(self.command("watch", {"create_request": request})) as curl:
                try:
                    self.follow(name, request, curl.stdout)
                finally:
                    curl.kill()
            time.sleep(RECONNECT_INTERVAL)

    def follow(self, name, request, lines):
        """Reads one connection of a watch, and advances the start revision of its request."""
        for line in lines:
            if not attempt(self.check_login, line) or not (line.startswith('{"result"') and line.endswith("\n")):
                return
            result = json.loads(line)["result"]
            if result.get("canceled"):
                raise RequestError(line)
            if events := result.get("events"):
                report_v3_events(name, events)
                request["start_revision"] = int(events[-1]["kv"]["mod_revision"]) + 1
            elif not result.get("created"):
                request["start_revision"] = int(result["header"]["revision"]) + 1


class V2:
    """The lease and the lock are keys with a TTL. Writes append to a queue, which shows a repeated one twice."""

    # etcd hashes the password for every request.
    write_interval = 1

    def __init__(self):
        for name in ("quiet", "busy"):
            self.start = self.call("PUT", name, dir="true")[0]["modifiedIndex"] + 1
        for name in ("lease", "lock"):
            self.call("PUT", name, value="held", ttl=TTL, prevExist="false")
            start_thread(keep_renewing, self.renew, name)

    def call(self, method, name, **parameters):
        """Returns the node and the index of the response."""
        raise NotImplementedError

    def wait(self, name, index):
        return self.call("GET", name, wait="true", recursive="true", waitIndex=index)[0]

    def renew(self, name):
        self.call("PUT", name, ttl=TTL, refresh="true", prevExist="true")

    def write(self, value):
        self.call("POST", "busy", value=value)

    def watch(self, name):
        index = self.start
        while True:
            try:
                node = self.wait(name, index)
            except IndexClearedError:
                # What this skips is not reported, so it counts as missed.
                report("note", f"the {name} wait reads its key again after error 401")
                index = self.call("GET", name, quorum="true")[1] + 1
            else:
                report(name, node["value"])
                index = node["modifiedIndex"] + 1


class PythonEtcd(V2):
    """The library moves to another member by itself. That is not thread-safe, so each thread has a client."""

    local = threading.local()

    def call(self, method, name, **parameters):
        try:
            if not hasattr(self.local, "client"):
                hosts = tuple((url.hostname, url.port) for url in map(urlsplit, ENDPOINTS.split(",")))
                self.local.client = etcd.Client(
                    hosts, protocol="https", ca_cert=CA_FILE, username=USER, password=PASSWORD, allow_reconnect=True
                )
            timeout = 0 if "wait" in parameters else REQUEST_TIMEOUT
            response = self.local.client.api_execute(f"/v2/keys{PREFIX}/{name}", method, parameters, timeout)
            return json.loads(response.data)["node"], int(response.headers["X-Etcd-Index"])
        except etcd.EtcdEventIndexCleared as error:
            raise IndexClearedError from error
        except (etcd.EtcdException, ValueError) as error:
            raise RequestError(repr(error)) from error


class CurlV2(V2):
    """Resumes a broken wait by index."""

    def call(self, method, name, **parameters):
        timeout = 0 if "wait" in parameters else REQUEST_TIMEOUT
        url = f"{ENDPOINTS}/v2/keys{PREFIX}/{name}?{urlencode(parameters)}"
        options = ["--user", f"{USER}:{PASSWORD}", "--max-time", str(timeout), "--write-out", "\n%header{x-etcd-index}"]
        text, _, index = run([*CURL, *options, "--request", method, url]).rpartition("\n")
        if '"errorCode":401' in text:
            raise IndexClearedError
        try:
            return json.loads(text)["node"], int(index)
        except (KeyError, ValueError) as error:
            raise RequestError(f"{method} {name}: {text}") from error

    def wait(self, name, index):
        while True:
            try:
                return super().wait(name, index)
            except IndexClearedError:
                raise
            except RequestError:
                time.sleep(RECONNECT_INTERVAL)


def watch(client, name):
    try:
        client.watch(name)
    except RequestError as error:
        report(f"{name}-ended", error)


def keep_writing(client, stop):
    for value in map(str, itertools.count()):
        if attempt(client.write, value):
            report("written", value)
        if stop.wait(client.write_interval):
            break
    report("stopped")


def main():
    client = {"etcdctl": Etcdctl, "python-etcd": PythonEtcd, "curl-json": CurlJson, "curl-v2": CurlV2}[CLIENT]()
    stop = threading.Event()
    for name in ("quiet", "busy"):
        start_thread(watch, client, name)
    start_thread(keep_writing, client, stop)
    for _ in sys.stdin:
        stop.set()
    # The test has died, and cannot end the clients in the process group that it gave to this script.
    os.killpg(os.getpid(), signal.SIGKILL)


main()
