"""A site that answers as Django does in production."""

import http.server
import os

ALLOWED_HOST = os.environ.get("ALLOWED_HOST", "shop.test")


class Handler(http.server.BaseHTTPRequestHandler):
    def do_GET(self) -> None:
        if self.headers["Host"] != ALLOWED_HOST:
            status = 400
        elif self.headers["X-Forwarded-Proto"] != "https":
            status = 301
        elif self.path != os.environ.get("PAGE", "/"):
            status = 302 if "REDIRECT" in os.environ else 404
        else:
            status = int(os.environ.get("STATUS", "200"))
        with open(os.environ["ANSWERS"], "a", encoding="utf-8") as answers:
            answers.write(f"{status}\n")
        self.send_response(status)
        if status == 302:
            self.send_header("Location", os.environ["REDIRECT"])
        self.end_headers()


address = (os.environ["DEMO_BIND"], int(os.environ["PORT"]))
http.server.ThreadingHTTPServer(address, Handler).serve_forever()
