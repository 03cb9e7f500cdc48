// A real standalone node with backups and a certificate: capacity, backups, events and the key browser.

import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { resolve } from "node:path";
import { inspect, logIn, open, part, press, rows, sees, seesCount, until, visit } from "./browser.js";
import { check } from "./check.js";
import { ensure, newDirectory, send, startNode } from "./servers.js";

/** @import {Page} from "playwright-core" */

const MARKUP = "<img/src=icon.svg>";
const BINARY_KEY = String.raw`<script>\xff\\`;
const NUMBERS = [...Array(120).keys()];

async function start() {
  const directory = resolve(newDirectory());
  const [certificate, key] = [`${directory}/node.crt`, `${directory}/node.key`];
  const request = "req -x509 -newkey rsa:2048 -nodes -days 10 -subj /CN=localhost -addext subjectAltName=IP:127.0.0.1";
  const leaf = ["-addext", "basicConstraints=critical,CA:FALSE"];
  execFileSync("openssl", [...request.split(" "), ...leaf, "-keyout", key, "-out", certificate], { stdio: "pipe" });
  const tls = ["--tls", "allowed", "--tls-cert-file", certificate, "--tls-key-file", key];
  const backups = ["--backup-to", resolve(newDirectory()), "--backup-every", "never"];
  const node = await startNode(...tls, ...backups, "--memory-limit", "512MiB");
  await ensure(
    node.port,
    "FLUSHALL",
    `SET "${BINARY_KEY}" "\\xfe${MARKUP}${"v".repeat(5000)}end" EX 36000`,
    `HSET hash ${MARKUP} ${"v".repeat(5000)}`,
    `SADD set ${MARKUP}`,
    `RPUSH list ${MARKUP} ${NUMBERS.join(" ")}`,
    `ZADD zset -inf ${MARKUP} ${NUMBERS.map((number) => `${number}.5 m${number}`).join(" ")}`,
    ...NUMBERS.map((number) => `XADD stream 1-${number} field ${MARKUP}`),
    "SELECT 2",
    ...NUMBERS.map((number) => `SET cart:${number} mine`),
  );
  return node;
}

/** @param {Page} page */
async function showsCapacity(page) {
  await sees(part(page, "Keys").locator(".value"), /^126$/);
  await sees(page.locator(".notice"), /certificate of .* expires in 9 days/);
  await visit(page, "Capacity");
  await sees(rows(page, "Nodes"), /renew certificate.*512 MiB\d+%.*iB[\d.]+%expires in 9 days$/);
  await inspect(page, "1 capacity with certificate");
}

/** @param {Page} page @param {number} port */
async function showsBackup(page, port) {
  await visit(page, "Backups");
  await sees(part(page, "Runs"), "No backups yet");
  await ensure(port, "DYN.ADMIN BACKUP NOW");
  await press(page, "Refresh");
  await sees(rows(page, "Runs").first(), /complete\d+ s126/);
  await sees(part(page, "Newest backup"), "ago");
  await inspect(page, "1 backup runs");
  await visit(page, "Events");
  const event = rows(page, "Recent events").filter({ hasText: "a backup is complete" });
  await sees(event, "keys=126");
  // The warning of a failed login names the user.
  await ensure(port, `ACL SETUSER ${MARKUP} on >right`);
  await send(port, `AUTH ${MARKUP} wrong`);
  await sees(rows(page, "Recent events"), MARKUP);
  await inspect(page, "1 backup events");
  await press(page, "Warnings and errors");
  await seesCount(event, 0);
  await sees(rows(page, "Recent events"), MARKUP);
}

/** @param {Page} page @param {string} pattern */
async function scan(page, pattern, database = "0") {
  await visit(page, "Browse");
  await seesCount(page.locator(".browser"), 0);
  await page.fill("[name=match]", pattern);
  await page.fill("[name=database]", database);
  await press(page, "Scan");
}

/** @param {Page} page @param {string} name */
const pick = (page, name) => part(page, "Keys").getByRole("link", { name, exact: true }).click();

/** @param {Page} page @param {string} panel */
const next = (page, panel) => part(page, panel).getByRole("button", { name: "Next" });

/** @param {Page} page */
async function showsTypes(page) {
  await scan(page, `${BINARY_KEY}*`);
  await sees(rows(page, "Keys"), BINARY_KEY);
  await scan(page, "*");
  await seesCount(rows(page, "Keys"), 6);
  for (const { key, facts, first, second } of [
    { key: BINARY_KEY, facts: "Bytes: 5,022 · Expires in 9 h", first: `0\\xfe${MARKUP}`, second: /^4000v{1019}end$/ },
    { key: "hash", facts: "Fields: 1", first: /svg>v{4096} … first 4 KiB$/ },
    { key: "set", facts: "Members: 1", first: MARKUP },
    { key: "list", facts: "Elements: 121", first: `0${MARKUP}`, second: /^5049$/ },
    { key: "zset", facts: "Members: 121", first: `${MARKUP}-inf`, second: /^m4949\.5$/ },
    { key: "stream", facts: "Entries: 120", first: `1-0field${MARKUP}`, second: /^1-50field/ },
  ]) {
    await pick(page, key);
    await sees(part(page, "Value"), facts);
    await sees(rows(page, "Value").first(), first);
    assert.equal(await page.locator("main :is(script, img)").count(), 0);
    assert.equal(await next(page, "Value").isEnabled(), Boolean(second));
    if (!second) continue;
    await next(page, "Value").click();
    await sees(rows(page, "Value").first(), second);
  }
  await inspect(page, "1 browse stream");
  await part(page, "Type").selectOption("hash");
  await seesCount(rows(page, "Keys"), 1);
  await pick(page, "hash");
  await sees(part(page, "Value"), "Fields: 1");
  await inspect(page, "1 browse hash");
}

/** @param {Page} page */
async function pagesThroughKeys(page) {
  await scan(page, "cart:*", "2");
  const seen = new Set();
  await until("the pages have shown each key", async () => {
    const keys = await rows(page, "Keys").allTextContents();
    assert(keys.length < NUMBERS.length);
    const isNewPage = keys.some((key) => !seen.has(key));
    for (const key of keys) seen.add(key);
    if (seen.size === NUMBERS.length) return true;
    if (isNewPage) await next(page, "Keys").click();
    return false;
  });
}

/** @param {Page} page @param {number} port */
async function obeysAcl(page, port) {
  await ensure(port, "ACL SETUSER ann on >hers ~set +@read +dyn.admin");
  await scan(page, "*");
  await pick(page, "hash");
  await sees(rows(page, "Value"), MARKUP);
  await press(page, "Log out");
  await logIn(page, "ann", "hers");
  await sees(part(page, "Value"), "NOPERM");
  await pick(page, "set");
  await sees(rows(page, "Value"), MARKUP);
  await visit(page, "Events");
  await sees(part(page, "Recent events"), "NOPERM");
}

export async function operations() {
  const { port, url } = await start();
  const page = await open(url);
  await check("keys, memory, disk and the certificate's expiry are shown", () => showsCapacity(page));
  await check("a backup is listed, and is an event", () => showsBackup(page, port));
  await check("each type is shown as text, page by page", () => showsTypes(page));
  await check("the pages of a scan have every key", () => pagesThroughKeys(page));
  await check("values and events need the user's rights", () => obeysAcl(page, port));
}
