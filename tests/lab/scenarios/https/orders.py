"""Stores each POST in SQLite and PostgreSQL, and shows what they have."""

import http.server
import os
import pathlib
import sqlite3
import sys

import psycopg2

postgres = psycopg2.connect(os.environ["DATABASE_URL"])
postgres.close()


def both(statement: str) -> list[object]:
    results = []
    url = os.environ["DATABASE_URL"]
    for db in sqlite3.connect("storage/db"), psycopg2.connect(url):
        cursor = db.cursor()
        cursor.execute(statement)
        results.append(cursor.description and cursor.fetchone()[0])
        db.commit()
        db.close()
    return results


class Handler(http.server.BaseHTTPRequestHandler):
    def do_GET(self) -> None:
        newest = both(f"SELECT count(*) FROM {table}")
        body = f"{table} {newest} {both('SELECT count(*) FROM one')}"
        self.send_response(200)
        self.end_headers()
        self.wfile.write(body.encode())

    def do_POST(self) -> None:
        self.rfile.read(int(self.headers.get("Content-Length", 0)))
        both("INSERT INTO one VALUES (1)")
        self.do_GET()


table = pathlib.Path("table").read_text().strip()
if sys.argv[1:] == ["migrate"]:
    both(f"CREATE TABLE {table} (id integer)")
else:
    address = ("", int(os.environ["PORT"]))
    http.server.ThreadingHTTPServer(address, Handler).serve_forever()
