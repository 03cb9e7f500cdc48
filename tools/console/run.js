// `node run.js SUITE…` tests the console of ANNULUS_BINARY. `cargo xtask console` installs its needs and runs it.

import { browser, problems } from "./browser.js";
import { tally } from "./check.js";
import { cluster } from "./cluster.js";
import { large } from "./large.js";
import { picture } from "./picture.js";
import { stopServers } from "./servers.js";
import { standalone } from "./standalone.js";

const SUITES = new Map(Object.entries({ cluster, standalone, large, picture }));

for (const name of process.argv.slice(2)) {
  try {
    const suite = SUITES.get(name);
    if (!suite) throw new Error(`the suites are ${[...SUITES.keys()].join(", ")}`);
    await suite();
  } catch (error) {
    tally.failed++;
    console.log(`console: FAILED ${name}`, error, problems.splice(0));
    const page = browser.contexts().at(-1)?.pages().at(0);
    console.log("The page shows:", (await page?.innerText("body"))?.replace(/\s+/g, " ").slice(0, 4000));
  }
  await Promise.all(browser.contexts().map((context) => context.close()));
  await stopServers();
}
await browser.close();
console.log(`${tally.passed} passed, ${tally.failed} failed`);
process.exitCode = tally.failed || !tally.passed ? 1 : 0;
