// Replaces the page with a newer one every few seconds.
"use strict";

const INTERVAL_MS = 5000;
// A member without a leader answers after two seconds.
const TIMEOUT_MS = 10000;
const connection = document.getElementById("connection");

function tell(text, className) {
  connection.className = className;
  if (connection.textContent !== text) connection.textContent = text;
}

function show(page) {
  const [before, after] = [document, page].map((it) => it.querySelector("main"));
  const focused = document.activeElement.id;
  const scrolled = [...before.querySelectorAll(".scroll")].map((it) => [it.id, it.scrollLeft]);
  const [summaryBefore, summary] = [before, after].map((it) => it.querySelector("h1").textContent);
  document.getElementById("time").textContent = page.getElementById("time").textContent;
  document.title = page.title;
  before.replaceWith(after);
  for (const [id, left] of scrolled) document.getElementById(id)?.scrollTo({ left });
  if (focused) document.getElementById(focused)?.focus({ preventScroll: true });
  tell(summary === summaryBefore ? "" : summary, "spoken");
}

async function refresh() {
  // A new page would take the selection from somebody who is copying an address.
  if (!document.hidden && getSelection().isCollapsed) {
    try {
      const response = await fetch(location.pathname, { signal: AbortSignal.timeout(TIMEOUT_MS) });
      if (!response.ok) throw new Error(response.statusText);
      show(new DOMParser().parseFromString(await response.text(), "text/html"));
    } catch {
      document.querySelector("main").classList.add("stale");
      tell("This scheduler member does not answer. The page shows the last known status.", "");
    }
  }
  setTimeout(refresh, INTERVAL_MS);
}

setTimeout(refresh, INTERVAL_MS);
