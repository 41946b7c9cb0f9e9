"""A site that stores each POST in SQLite and PostgreSQL, and shows what it has."""

import http.server
import os
import pathlib
import sqlite3
import sys

import psycopg2

postgres = psycopg2.connect(os.environ["DATABASE_URL"])
postgres.close()


def both(statement):
    results = []
    for db in sqlite3.connect("storage/db"), psycopg2.connect(os.environ["DATABASE_URL"]):
        cursor = db.cursor()
        cursor.execute(statement)
        results.append(cursor.description and cursor.fetchone()[0])
        db.commit()
        db.close()
    return results


class Handler(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        body = f"{table} {both(f'SELECT count(*) FROM {table}')} {both('SELECT count(*) FROM one')}"
        self.send_response(200)
        self.end_headers()
        self.wfile.write(body.encode())

    def do_POST(self):
        self.rfile.read(int(self.headers.get("Content-Length", 0)))
        both("INSERT INTO one VALUES (1)")
        self.do_GET()


table = pathlib.Path("table").read_text().strip()
if sys.argv[1:] == ["migrate"]:
    both(f"CREATE TABLE {table} (id integer)")
else:
    http.server.ThreadingHTTPServer(("", int(os.environ["PORT"])), Handler).serve_forever()
