"""A headless Chromium, driven through the pipes of its devtools protocol."""

import base64
import json
import os
import subprocess
from itertools import count
from pathlib import Path

OPTIONS = """--headless=new --no-sandbox --disable-gpu --disable-dev-shm-usage --no-first-run --no-zygote
    --disable-background-networking --disable-component-update --no-proxy-server --remote-debugging-pipe""".split()  # noqa: SIM905


class Browser:
    def __init__(self, program, home):
        # Chromium reads from descriptor 3, and writes to 4.
        command = ["sh", "-c", 'exec "$@" 3<&0 4>&1 >&2', "sh", program, *OPTIONS, f"--user-data-dir={home}"]
        environment = os.environ | {"HOME": str(home)}
        self._process = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, env=environment)
        self._numbers, self._unread, self._session, self._has_loaded = count(1), b"", {}, False
        self.errors = []
        target = self.call("Target.createTarget", url="about:blank")
        self._session = self.call("Target.attachToTarget", **target, flatten=True)
        for domain in "Page", "Runtime", "Log":
            self.call(f"{domain}.enable")

    def close(self):
        """Chromium ends when its pipe is closed."""
        self._process.communicate()

    def call(self, method, **parameters):
        number = next(self._numbers)
        request = {"id": number, "method": method, "params": parameters, **self._session}
        self._process.stdin.write(json.dumps(request).encode() + b"\0")
        self._process.stdin.flush()
        while (message := self._read()).get("id") != number:
            pass
        assert "error" not in message, message
        return message["result"]

    def _read(self):
        while b"\0" not in self._unread:
            data = self._process.stdout.read1()
            assert data, "the browser has ended"
            self._unread += data
        text, _, self._unread = self._unread.partition(b"\0")
        message = json.loads(text)
        self._has_loaded |= message.get("method") == "Page.loadEventFired"
        if message.get("method") in ("Runtime.exceptionThrown", "Log.entryAdded") and b"favicon" not in text:
            self.errors.append(message["params"])
        return message

    def run(self, script):
        result = self.call("Runtime.evaluate", expression=script, returnByValue=True)
        assert "exceptionDetails" not in result, result
        return result["result"].get("value")

    def follow(self, script):
        """Runs a script that leads to another page, and waits for that."""
        self.run("0")
        self._has_loaded = False
        self.run(script)
        while not self._has_loaded:
            self._read()

    def click(self, selector):
        self.follow(f"document.querySelector({json.dumps(selector)}).click()")

    def text(self, selector):
        return self.run(f"document.querySelector({json.dumps(selector)}).innerText")

    def texts(self, selector):
        return self.run(f"[...document.querySelectorAll({json.dumps(selector)})].map((found) => found.innerText)")

    def open(self, path):
        self.follow(f"location = {json.dumps(path)}")

    def address(self):
        return self.run("location.pathname + location.search")

    def double_click(self, selector):
        """The second click comes a tenth of a second after the first, unless the next page has come by then."""
        button = f"document.querySelector({json.dumps(selector)})"
        self.follow(f"{button}.click(); setTimeout(() => {button}.click(), 100)")

    def look(self, name):
        """The page must fit a phone and a desktop. OUTBOX_SHOTS names a folder for screenshots."""
        for width, scheme in (390, "dark"), (1280, "light"):
            self.call("Emulation.setDeviceMetricsOverride", width=width, height=800, deviceScaleFactor=1, mobile=False)
            self.call("Emulation.setEmulatedMedia", features=[{"name": "prefers-color-scheme", "value": scheme}])
            if folder := os.environ.get("OUTBOX_SHOTS"):
                self.run("document.getAnimations().forEach((fading) => fading.finish())")
                picture = self.call("Page.captureScreenshot", captureBeyondViewport=True)["data"]
                Path(folder, f"{os.environ['PGDATABASE']}-{name}-{width}.png").write_bytes(base64.b64decode(picture))
            assert self.run("document.documentElement.scrollWidth") <= width, name
