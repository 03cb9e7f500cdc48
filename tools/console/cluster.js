// A real `annulus dev --nodes 5`: the demo on the supervisor's page, and each view on a node's page.

import assert from "node:assert/strict";
import { spawnSync } from "node:child_process";
import { writeFileSync } from "node:fs";
import { resolve } from "node:path";
import { inspect, open, part, press, rows, sees, seesCount, until, visit } from "./browser.js";
import { check, within } from "./check.js";
import { BINARY, ensure, newDirectory, send, startDev, stopServers } from "./servers.js";

/** @import {Page} from "playwright-core" */

const DEMO_MS = 120_000;
const KEY = "<script>";
const VALUE = "<img src=icon.svg><script>document.body.remove()</script>";

/** @param {Page} page */
const allUp = (page) => seesCount(page.locator(".machine header .badge.good"), 5);

/** @param {Page} page */
async function runDemo(page) {
  const start = performance.now();
  const carts = part(page, "Cart");
  const holders = carts.filter({ has: page.locator(".version") });
  const hints = carts.getByText(/hint for node \d/);
  const outcomes = [
    () => seesCount(holders, 3),
    () => Promise.all([sees(page.locator(".machine"), "killed"), hints.first().waitFor()]),
    () => Promise.all([allUp(page), seesCount(hints, 0), seesCount(holders, 3)]),
    () =>
      Promise.all([
        sees(page.locator(".divide"), "partition"),
        sees(part(page, "Lock").locator(".version .data"), /./),
      ]),
    () => Promise.all([sees(page.getByRole("log"), /siblings.*DYN\.PUT/s), seesCount(carts.locator(".version"), 3)]),
  ];
  for (const [index, outcome] of outcomes.entries()) {
    await press(page, `Run step ${index + 1}`);
    const state = page.locator(".story li").nth(index).locator(".badge");
    await until(
      `step ${index + 1} is done`,
      async () => {
        const text = await state.textContent();
        assert.notEqual(text, "failed");
        return text === "done";
      },
      DEMO_MS,
    );
    await outcome();
    await inspect(page, `5 demo ${index + 1}`);
  }
  await sees(part(page, "Verified").locator(".value"), /^[1-9]/);
  assert.equal(await part(page, "Lost").locator(".value").textContent(), "0");
  return performance.now() - start;
}

/** @param {Page} page @param {number} port */
async function showsOverviewAndLoad(page, port) {
  await until("the safety line is that of STATUS", async () => {
    const line = await part(page, "Safety").textContent();
    return line?.includes("SAFE") && (await send(port, "DYN.ADMIN STATUS")).includes(`\r\n${line}\r\n`);
  });
  await seesCount(page.locator(".owner:not(.absent)"), 5);
  await sees(part(page, "Nodes"), "5 of 5");
  await inspect(page, "5 overview");
  await visit(page, "Load");
  await seesCount(rows(page, "Cores"), 5);
  await until("a node shows the latency of its requests", async () => {
    await send(port, "GET nothing");
    return /\d [µm]?s/.test(await rows(page, "Nodes").first().innerText());
  });
  await page.locator('.chart .line[d*="L"]').first().waitFor({ state: "attached" });
  await inspect(page, "5 load");
  await rows(page, "Nodes").getByRole("link").last().click();
  await seesCount(rows(page, "Cores"), 1);
}

/** @param {Page} page @param {number} port */
async function followsKey(page, port) {
  /** @param {string} name */
  const isText = async (name) => {
    assert.equal(await page.locator("main :is(script, img)").count(), 0);
    await inspect(page, name);
  };
  await ensure(port, `DYN.PUT ${KEY} other CONTEXT ""`, `DYN.PUT ${KEY} "${VALUE}" CONTEXT ""`);
  await visit(page, "Hot keys");
  const link = page.getByRole("link", { name: KEY });
  await until("the key is listed", async () => {
    await send(port, ...Array(200).fill(`GET ${KEY}`));
    return link.evaluateAll((links) => links.map((found) => /** @type {HTMLElement} */ (found).click()).length);
  });
  await seesCount(rows(page, "Replicas").getByText(/\d siblings/), 3);
  await sees(part(page, "Key"), KEY);
  await sees(rows(page, "Versions"), VALUE);
  await isText("5 key");
  await page.getByRole("link", { name: "Trace a read" }).click();
  await until("a trace has the value, and steps on two nodes", async () => {
    await press(page, "Trace");
    const reply = await part(page, "Reply").textContent();
    return reply?.includes(VALUE) && new Set(await page.locator("td .chip").allTextContents()).size > 1;
  });
  await isText("5 trace");
}

/** @param {Page} page @param {number} port */
async function showsSlowAndKeyspaces(page, port) {
  await ensure(port, "DYN.ADMIN KEYSPACE SET session: PRESET timestamp TTL 30min INDEX ordered");
  await send(port, 'EVAL "for i = 1, 1000000 do end" 1 session:slow');
  await visit(page, "Slow requests");
  await sees(rows(page, "Slowest requests"), /^[\d.]+ m?s[A-Z]+.*127\.0\.0\.1.* ago$/);
  await inspect(page, "5 slow requests");
  await visit(page, "Keyspaces");
  await sees(rows(page, "Policies"), /session:.*timestamp.*lww/);
  await inspect(page, "5 keyspaces");
}

/** @param {Page} demo */
async function injectsFaults(demo) {
  await press(demo, "Partition");
  await sees(demo.locator(".divide"), "network partition");
  await press(demo, "Heal all");
  await seesCount(demo.locator(".divide"), 0);
  await allUp(demo);
}

/**
 * The time from the button to the overview of another node. Node 4 stays down.
 * @param {Page} demo
 * @param {Page} page
 */
async function timeToShowKill(demo, page) {
  await press(demo, "Heal all");
  await visit(page, "Overview");
  await sees(rows(page, "Members").nth(4), /^(?!.*(silent|down)).*\d$/);
  const request = demo.waitForRequest((sent) => Boolean(sent.postData()?.includes("kill")));
  const [start] = await Promise.all([request.then(() => performance.now()), press(demo, "Kill node 4")]);
  await sees(rows(page, "Members").nth(4), /(silent|down).*–{5}$/);
  const ms = performance.now() - start;
  await page.locator(".owner.absent").first().waitFor();
  await inspect(page, "5 killed");
  return ms;
}

/**
 * Node 4 is down. The demo's load may still add keys, so the count is compared with a range.
 * @param {Page} page
 * @param {number} port
 */
async function countsKeysOnce(page, port) {
  const size = async () => Number((await send(port, "DBSIZE")).match(/^:(\d+)/)?.[1]);
  await until("Keys is DBSIZE", async () => {
    await visit(page, "Trace");
    const before = await size();
    await visit(page, "Overview");
    await sees(part(page, "Keys"), "each counted once");
    const shown = Number((await part(page, "Keys").locator(".value").innerText()).replace("K", "e3"));
    return shown >= 0.99 * before && shown <= 1.01 * (await size());
  });
  await visit(page, "Capacity");
  await seesCount(rows(page, "Nodes"), 4);
  await sees(part(page, "Nodes"), /Not included: .*silent/);
  await inspect(page, "5 capacity");
  await visit(page, "Events");
  await sees(rows(page, "Recent events").locator(".data"), `127.0.0.1:${port + 400}`);
  await inspect(page, "5 events");
}

/**
 * Runs the page's line, and then the line that it prints.
 * @param {Page} page
 * @param {number} port
 */
async function showsRebalance(page, port) {
  await visit(page, "Rebalancing");
  await seesCount(rows(page, "Shares"), 5);
  await part(page, "Change").selectOption("weight");
  await page.getByRole("spinbutton").fill("120");
  await sees(page.locator(".command"), " 120 ");
  const words = (await page.innerText(".command code")).split(" ").slice(1);
  await until("the plan is applied", async () => {
    const apply = String(spawnSync(BINARY, words).stdout).match(/annulus admin (apply .*)/);
    return apply && !(await send(port, `DYN.ADMIN ${apply[1]}`)).startsWith("-");
  });
  await sees(rows(page, "Moves"), `127.0.0.1:${port}`);
  await sees(part(page, "Ring"), "are moving");
  await inspect(page, "5 rebalancing");
}

/** With this setting, DBSIZE and SCAN on a base port cover only that node's slots. */
async function coversClusterWhenNodesAreAnnounced() {
  const config = resolve(newDirectory(), "annulus.toml");
  writeFileSync(config, 'announce = "node"');
  const { port, url } = await startDev(2, "--config", config);
  const writes = Array.from({ length: 40 }, (_, number) => `SET key:${number} value`);
  await ensure(port, ...writes, "SELECT 1", ...writes);
  assert.match(await send(port, "DBSIZE"), /^:[1-3]?\d\r/);
  const page = await open(url);
  await sees(part(page, "Keys").locator(".value"), /^80$/);
  await visit(page, "Browse");
  await press(page, "Scan");
  await seesCount(rows(page, "Keys"), 40);
}

export async function cluster() {
  const { port, url, demoUrl } = await startDev(5);
  const demo = await open(demoUrl);
  await check("the demo runs, and loses no write", () => within("the demo", DEMO_MS, () => runDemo(demo)));
  const page = await open(url);
  await check("overview and load show five nodes", () => showsOverviewAndLoad(page, port));
  await check(`${KEY} is text in hot keys, replicas and trace`, () => followsKey(page, port));
  await check("slow requests and keyspaces are listed", () => showsSlowAndKeyspaces(page, port));
  await check("buttons partition and heal the cluster", () => injectsFaults(demo));
  await check("a killed node is shown", () => within("a killed node", 3000, () => timeToShowKill(demo, page)));
  await check("each key counts once while a node is dead", () => countsKeysOnce(page, port));
  await check("a rebalance is shown", () => showsRebalance(page, port));
  await Promise.all([demo.close(), page.close()]);
  await stopServers();
  await check("with announce = node, Keys and Browse cover the cluster", coversClusterWhenNodesAreAnnounced);
}
