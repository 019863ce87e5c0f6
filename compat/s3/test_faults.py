"""Backs up through a proxy that has an outage, and the demands of other providers.

Usage: test_faults.py ENDPOINT BUCKET COMMAND…, where the command is `kiva ctl` with its cluster.
That needs TLS, without which the stores get no credentials.
"""

import http.client
import http.server
import os
import subprocess
import sys
import threading
import time

ENDPOINT, BUCKET, *CTL = sys.argv[1:]
# Longer than the retries of the S3 library.
OUTAGE_S = float(os.environ.get("KIVA_S3_OUTAGE_SECONDS", 60))
# Almost the timeout of a task on a store.
HANG_S = 230


class Proxy(http.server.BaseHTTPRequestHandler):
    outage_end = None
    has_timed_out = False
    hang_end = 0

    def refusal(self):
        if self.command == "POST":
            return 501, "NotImplemented"
        if self.command != "PUT":
            return None
        if self.headers["x-amz-server-side-encryption"]:
            return 403, "Saw" + self.headers["x-amz-server-side-encryption"]
        if not self.headers["x-amz-checksum-sha256"]:
            return 400, "ObjectLockNeedsChecksum"
        if not self.path.endswith(".data"):
            return None
        if time.monotonic() < Proxy.hang_end:
            threading.Event().wait()
        Proxy.outage_end = Proxy.outage_end or time.monotonic() + OUTAGE_S
        if time.monotonic() < Proxy.outage_end:
            return 503, "SlowDown"
        if not Proxy.has_timed_out:
            Proxy.has_timed_out = True
            return 400, "RequestTimeout"
        return None

    def serve(self):
        body = self.rfile.read(int(self.headers["content-length"] or 0))
        if refusal := self.refusal():
            status, headers = refusal[0], []
            body = f"<Error><Code>{refusal[1]}</Code></Error>".encode()
        else:
            server = http.client.HTTPConnection(ENDPOINT)
            server.request(self.command, self.path, body, dict(self.headers))
            answer = server.getresponse()
            status, headers, body = answer.status, answer.getheaders(), answer.read()
        self.send_response_only(status)
        for name, value in headers:
            if name.lower() != "transfer-encoding":
                self.send_header(name, value)
        self.end_headers()
        self.wfile.write(body)

    do_GET = do_HEAD = do_PUT = do_POST = do_DELETE = serve


def backup(command, status, words, parameters=""):
    url = f"s3://{BUCKET}/faults?endpoint=http://127.0.0.1:{proxy.server_port}{parameters}"
    line = [*CTL, "backup", *command.split(), url]
    done = subprocess.run(line, capture_output=True, text=True, timeout=OUTAGE_S + HANG_S + 120)
    assert done.returncode == status and words in done.stdout + done.stderr, done


proxy = http.server.ThreadingHTTPServer(("127.0.0.1", 0), Proxy)
threading.Thread(target=proxy.serve_forever, daemon=True).start()
backup("create", 1, "ObjectLockNeedsChecksum", "&checksum=off")
backup("create", 1, "SawAES256", "&sse=AES256")
backup("create", 1, "Sawaws:kms", "&sse-kms-key-id=one")
backup("create --via command", 0, "waiting for S3")
backup("verify", 0, "intact")
Proxy.outage_end, Proxy.has_timed_out = None, False
backup("create --via stores", 0, "waiting for S3")
backup("verify", 0, "intact")
backup("expire --keep-last 1", 0, "removed 1 backup and")
Proxy.hang_end = time.monotonic() + HANG_S
backup("create", 0, "passes through this command")
backup("verify", 0, "intact")
