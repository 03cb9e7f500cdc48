// Runs a smoke test against one node, or against three of which one dies. `failover.py` explains the steps and limits.
import { execFile } from "node:child_process";
import { setTimeout as sleep } from "node:timers/promises";
import { promisify } from "node:util";
import { attempt, check } from "./checks.mjs";

const ports = process.env.ANNULUS_PORTS ?? process.env.ANNULUS_PORT;
export const nodes = ports.split(",").map((port) => ({ host: "127.0.0.1", port: Number(port) }));
export const isCluster = nodes.length > 1;
const patienceMs = 60_000;
const steps = 100;
const errorsMax = 2;

const dev = (command) =>
  promisify(execFile)(process.env.ANNULUS_BINARY, ["dev", command, process.env.ANNULUS_MASTER, "--dir", process.env.ANNULUS_DIR]);

export async function eventually(condition) {
  const deadline = performance.now() + patienceMs;
  while (!(await condition())) {
    if (performance.now() > deadline) return false;
    await sleep(10);
  }
  return true;
}

async function countThroughKill(count) {
  const [numbers, errors, deadline] = [[], [], performance.now() + patienceMs];
  const countUntil = async (isDone) => {
    while (!isDone() && performance.now() < deadline) {
      await count().then((number) => numbers.push(number), (error) => errors.push(error));
    }
  };
  await countUntil(() => numbers.length >= steps);
  const kill = dev("kill");
  await Promise.all([kill, countUntil(() => kill.child.exitCode !== null)]);
  const wanted = numbers.length + steps;
  await countUntil(() => numbers.length >= wanted);
  console.log(`through the kill: ${numbers.length} requests counted, ${errors.length} errors [${errors.slice(0, 3)}]`);
  check(numbers.length >= wanted && errors.length <= errorsMax, "the application goes on");
  check(numbers.every((number, n) => number > (numbers[n - 1] ?? 0)), "the counter only rises");
  check(numbers.at(-1) - numbers.length <= errors.length + 1, `the counter is ${numbers.at(-1)}`);
}

export async function run(parts, count) {
  const smoke = async (phase) => {
    console.log(`phase: ${phase}`);
    for (const part of parts) await attempt(part.name, () => part(phase));
  };
  await smoke("whole");
  if (!isCluster) return;
  await attempt("the kill", () => countThroughKill(count));
  await smoke("killed");
  await dev("heal");
  await smoke("healed");
}
