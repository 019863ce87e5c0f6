// Tests the status page in Chromium, on a cluster of real processes.
//
// Usage: node page.js KIVA CHROMIUM PICTURES
// Screenshots of each state, theme and width are written to the directory PICTURES.

import assert from "node:assert/strict";
import { execFileSync, spawn } from "node:child_process";
import { once } from "node:events";
import { mkdirSync, mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { createInterface } from "node:readline";
import axe from "axe-core";
import { chromium } from "playwright-core";

const [kiva, executablePath, pictures] = process.argv.slice(2);
const MARKUP = "<img src=x onerror=alert(1)>";
const FREE = "127.0.0.1:0";
const directory = mkdtempSync(join(tmpdir(), "kiva-browser-"));
const processes = [];

function run(...args) {
  const child = spawn(kiva, [...args, "--log", "error"], { stdio: ["ignore", "pipe", "inherit"] });
  processes.push(child);
  return child;
}

async function serve(name, ...args) {
  const child = run(...args, "--data-dir", join(directory, name), "--addr", FREE);
  for await (const line of createInterface(child.stdout)) {
    return { child, address: line.replace("ready ", "") };
  }
  throw new Error(`${name} has not started`);
}

async function open(browser, url, options) {
  const page = await browser.newPage(options);
  const problems = [];
  page.setDefaultTimeout(120_000);
  page.on("console", (it) => it.type() === "error" && problems.push(it.text()));
  page.on("pageerror", (it) => problems.push(it.message));
  page.on("request", (it) => it.url().startsWith(url) || problems.push(it.url()));
  await page.goto(url);
  return { page, problems };
}

// Checks the page as it is now in both themes, on a desktop and on a phone.
async function inspect(browser, url, state) {
  for (const colorScheme of ["light", "dark"]) {
    for (const width of [1280, 360]) {
      const name = `${state}-${colorScheme}-${width}`;
      const { page, problems } = await open(browser, url, { colorScheme, viewport: { width, height: 700 } });
      await page.screenshot({ path: join(pictures, `${name}.png`), fullPage: true, caret: "initial" });
      assert.equal(await page.evaluate(() => document.documentElement.scrollWidth), width, name);
      assert.equal(await page.locator("img").count(), 0, name);
      assert.deepEqual(problems, [], name);
      await page.evaluate(axe.source);
      const { violations } = await page.evaluate(() => axe.run({ preload: false }));
      assert.deepEqual(violations.map((it) => `${it.id}: ${it.nodes[0].html}`), [], name);
      await page.close();
    }
  }
  console.log(`${state}: accessible and without errors`);
}

async function test(browser) {
  const member = ["--name", "one", "--peer-addr", FREE, "--location-labels", "zone"];
  const scheduler = await serve("scheduler", "scheduler", ...member);
  const cluster = ["--schedulers", scheduler.address];
  const url = `http://${scheduler.address}/`;
  const { page } = await open(browser, url, { viewport: { width: 360, height: 700 } });
  await page.getByRole("heading", { name: "no store has joined" }).waitFor();

  const stores = [];
  for (const name of ["a", "b", "c"]) {
    stores.push(await serve(name, "store", ...cluster, "--status-addr", FREE, "--labels", `zone=${name}`));
  }
  await page.getByRole("heading", { name: "Healthy. It can lose 1 store" }).waitFor();
  execFileSync(kiva, ["ctl", ...cluster, "region", "split", MARKUP]);
  execFileSync(kiva, ["ctl", ...cluster, "region", "split", `${"long".repeat(1000)}`]);
  run("bench", "--workload", "raw-put", ...cluster, "--clients", "2", "--seconds", "120");
  await page.locator(".heat code", { hasText: MARKUP }).waitFor();
  await page.locator(".curve").first().waitFor();
  await page.locator("#hot-regions").waitFor();
  await page.locator("#scheduler td", { hasText: /iB$/ }).waitFor();
  await inspect(browser, url, "healthy");

  const plain = await open(browser, url, { javaScriptEnabled: false });
  assert.equal(await plain.page.locator("#stores tbody tr").count(), 3);
  await plain.page.close();
  console.log("complete without script");

  // A locator would find the table in one call and use it in another, when a refresh may have replaced it.
  await page.evaluate(() => {
    const table = document.getElementById("stores");
    table.focus();
    table.scrollTo({ left: 150 });
  });
  stores[0].child.kill("SIGKILL");
  await page.getByRole("heading", { name: "Degraded" }).waitFor();
  const focused = await page.evaluate(() => [document.activeElement.id, document.activeElement.scrollLeft]);
  assert.deepEqual(focused, ["stores", 150]);
  console.log("renewed, with focus and scroll position kept");
  await page.getByText("All of zone=a is lost").waitFor();
  const lost = page.locator("#stores tbody tr", { hasText: "zone=a" }).locator("td");
  const [diskFree, lag] = [lost.nth(3), lost.nth(6)];
  assert.equal(await diskFree.textContent(), "?");
  await lag.filter({ hasText: /^[1-9]/ }).waitFor();
  await inspect(browser, url, "degraded");

  scheduler.child.kill("SIGKILL");
  await page.getByRole("status").getByText("does not answer").waitFor();
  console.log("marked as outdated without its server");
}

mkdirSync(pictures, { recursive: true });
const browser = await chromium.launch({ executablePath });
try {
  await test(browser);
} finally {
  await browser.close();
  const running = processes.filter((it) => it.exitCode === null && it.signalCode === null);
  await Promise.all(running.map((it) => (it.kill("SIGKILL"), once(it, "exit"))));
  rmSync(directory, { recursive: true });
}
