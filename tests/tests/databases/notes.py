"""Usage: notes.py COLUMN. Each request writes and reads that column.

The health check does not use the table, so it cannot detect a wrong schema.
"""

import os
import select
import signal
import sys
import threading
from http.server import BaseHTTPRequestHandler
from socketserver import ThreadingTCPServer

import psycopg

COLUMN = sys.argv[1]
RELEASE = os.environ["DEPLOYINATOR_RELEASE"]
SERVICE = os.environ["DEPLOYINATOR_SERVICE"]
database = psycopg.connect(autocommit=True, application_name="notes")


def add_note() -> tuple[int, str]:
    try:
        database.execute(f"INSERT INTO notes ({COLUMN}) VALUES ('note')")
        empty = database.execute(f"SELECT FROM notes WHERE {COLUMN} IS NULL")
    except psycopg.Error as error:
        return 500, str(error)
    if empty.rowcount:
        return 500, f"{empty.rowcount} notes have no {COLUMN}"
    return 200, f"{SERVICE} {RELEASE}"


class Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    # One write per response, so that a kill cannot cut one in half.
    wbufsize = -1
    # A connection without a request must not delay the exit.
    timeout = 2

    def do_GET(self) -> None:
        status, text = (200, "ok") if self.path == "/healthz" else add_note()
        body = text.encode()
        self.send_response_only(status)
        self.send_header("content-length", str(len(body)))
        self.send_header("x-demo-release", RELEASE)
        # A proxy cannot repeat a POST that meets a closing idle connection.
        self.send_header("connection", "close")
        self.end_headers()
        self.wfile.write(body)

    def do_POST(self) -> None:
        self.rfile.read(int(self.headers["content-length"]))
        self.do_GET()


class Server(ThreadingTCPServer):
    allow_reuse_address = True
    request_queue_size = 64
    timeout = 0.05


print("serving", RELEASE, flush=True)
address = os.environ["DEMO_BIND"], int(os.environ["PORT"])
stopping = threading.Event()
signal.signal(signal.SIGTERM, lambda *_: stopping.set())
# Closing the server waits for its open requests.
with Server(address, Handler) as server:
    while not stopping.is_set() or select.select([server], [], [], 0)[0]:
        server.handle_request()
