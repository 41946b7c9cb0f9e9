"""The web server, worker and migration of dockerfile.md."""

import http.server
import os
import sys
import time

import psycopg2

COLUMNS = ["is_shipped boolean DEFAULT false"]
TITLE = "Shop"


def query(sql: str) -> object:
    url = os.environ["DATABASE_URL"]
    with psycopg2.connect(url) as database, database.cursor() as cursor:
        cursor.execute(sql)
        return cursor.fetchall()[0][0] if cursor.description else None


class Handler(http.server.BaseHTTPRequestHandler):
    def do_GET(self) -> None:
        self.rfile.read(int(self.headers.get("Content-Length", 0)))
        if self.path != "/up":
            query("INSERT INTO orders DEFAULT VALUES")
        shipped = query("SELECT count(*) FROM orders WHERE is_shipped")
        page = f"{TITLE}: {shipped} shipped".encode()
        self.send_response(200)
        self.send_header("Content-Length", str(len(page)))
        self.end_headers()
        self.wfile.write(page)
    do_POST = do_GET


if sys.argv[1] == "migrate":
    query("CREATE TABLE IF NOT EXISTS orders ()")
    for column in COLUMNS:
        query(f"ALTER TABLE orders ADD COLUMN IF NOT EXISTS {column}")
elif sys.argv[1] == "work":
    while True:
        query("UPDATE orders SET is_shipped = true WHERE NOT is_shipped")
        time.sleep(1)
else:
    address = ("", int(os.environ["PORT"]))
    http.server.ThreadingHTTPServer(address, Handler).serve_forever()
