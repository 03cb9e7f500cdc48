// The README's picture: the overview of five real nodes under load, one of which has been killed.

import { execFileSync } from "node:child_process";
import { writeFileSync } from "node:fs";
import { setTimeout as sleep } from "node:timers/promises";
import { open, part, press, rows, sees, visit } from "./browser.js";
import { check } from "./check.js";
import { BINARY, start, startDev } from "./servers.js";

const FILE = new URL("../../src/manual/console.png", import.meta.url);

/** @param {number} port @param {(string | number)[]} flags */
function load(port, flags) {
  return start(`${BINARY}-load`, ["run", "--endpoint", `127.0.0.1:${port}`, "--connections", 4, ...flags]);
}

export async function picture() {
  const { port, demoUrl } = await startDev(5);
  const page = await open(demoUrl);
  for (const node of [0, 1, 2, 4])
    await load(port + 100 * node, ["--workload", "get", "--rate", 300, "--duration", "150s"]);
  // The writes end before the picture: a hint for a replica that was merely slow makes the line say NOT SAFE.
  await load(port, ["--gets", 0, "--rate", 40, "--duration", "52s"]);
  await check("the picture is written", async () => {
    // The charts show the last minute.
    await sleep(45_000);
    await press(page, "Kill node 3");
    await sleep(20_000);
    await visit(page, "Overview");
    await sees(rows(page, "Members"), "down");
    await sees(part(page, "Nodes"), "4 of 5");
    await sees(part(page, "Safety"), /^SAFE/);
    const input = await page.screenshot({ fullPage: true });
    writeFileSync(FILE, execFileSync("pngquant", ["--nofs", "--strip", "--speed", "1", "-"], { input }));
  });
}
