"""Stores each POST in SQLite. Its start outlasts the default hold."""

import contextlib
import http.server
import os
import sqlite3
import time


def execute(statement: str) -> object:
    db = sqlite3.connect("storage/db", timeout=15)
    with contextlib.closing(db), db:
        return db.execute(statement).fetchone()


class Handler(http.server.BaseHTTPRequestHandler):
    def do_GET(self) -> None:
        body = str(execute("SELECT count(*) FROM notes")).encode()
        self.send_response(200)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    def do_POST(self) -> None:
        self.rfile.read(int(self.headers.get("Content-Length", 0)))
        execute("INSERT INTO notes VALUES (1)")
        self.do_GET()


time.sleep(4)
execute("PRAGMA journal_mode = WAL")
execute("CREATE TABLE IF NOT EXISTS notes (id integer)")
address = ("", int(os.environ["PORT"]))
http.server.ThreadingHTTPServer(address, Handler).serve_forever()
