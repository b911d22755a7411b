// This script refreshes the page in place while its tab is visible. Every page also works without it.

const every = 1000;
const patience = 8000; // longer than the server's timeout of 5 s
const live = document.getElementById("live");
const main = document.getElementById("main");

// Times are shown in the browser's time zone, with UTC in the tooltip.
const zone = Intl.DateTimeFormat().resolvedOptions().timeZone;
const clock = new Intl.DateTimeFormat("en-GB", { timeStyle: "medium" }).format;
const date = new Intl.DateTimeFormat("en-GB", { day: "numeric", month: "short" }).format;
const setClocks = (page) => {
	for (const time of page.querySelectorAll("time[data-clock]")) {
		const at = new Date(time.dateTime);
		const today = at.toDateString() === new Date().toDateString();
		const day = today && time.dataset.clock !== "step" ? "" : date(at) + " ";
		const rest = time.dataset.clock === "ms" ? "." + String(at.getMilliseconds()).padStart(3, "0") : "";
		const minute = clock(at).slice(0, 5);
		time.textContent = { min: minute, step: day + minute }[time.dataset.clock] ?? day + clock(at) + rest;
	}
};

const keyOf = (node) => node.dataset?.key ?? node.id;

// update patches old to match fresh. It reuses existing nodes, which preserves the focus, text selections and open dialogs.
const update = (old, fresh) => {
	if (old.isEqualNode(fresh)) return;
	if (old.nodeType !== Node.ELEMENT_NODE) {
		old.data = fresh.data;
		return;
	}
	for (const { name } of [...old.attributes]) if (!fresh.hasAttribute(name)) old.removeAttribute(name);
	for (const { name, value } of fresh.attributes) if (old.getAttribute(name) !== value) old.setAttribute(name, value);
	const left = [...old.childNodes];
	for (const child of [...fresh.childNodes]) {
		const at = left.findIndex((node) => node.nodeName === child.nodeName && keyOf(node) === keyOf(child));
		if (at < 0) {
			old.insertBefore(child, left[0] ?? null);
			continue;
		}
		for (const gone of left.splice(0, at)) gone.remove();
		update(left.shift(), child);
	}
	for (const gone of left) gone.remove();
};

// Rows are not added or removed while a list is hovered or focused, or has a selection or an open dialog. Their contents are
// still updated.
const inUse = (part) =>
	part.dataset.live === "list" && part.matches(":hover, :focus-within, :has(input:checked)") || part.querySelector(":popover-open") !== null;

const rowsOf = (part) => new Map([...part.querySelectorAll("[data-key]")].map((row) => [row.dataset.key, row]));

// updateRows updates the existing rows, and reports whether part and fresh have the same rows.
const updateRows = (part, fresh) => {
	const old = rowsOf(part), now = rowsOf(fresh);
	const all = [...old.keys()].join() === [...now.keys()].join();
	for (const [key, row] of old) if (now.has(key) && !row.querySelector(":popover-open")) update(row, now.get(key));
	return all;
};

// steady calls change, and keeps the hovered or focused element at the same position on the screen.
const steady = (change) => {
	const held = [...main.querySelectorAll(":hover")].at(-1) ?? main.querySelector(":focus");
	const page = document.documentElement;
	if (!held) page.style.paddingBottom = main.style.marginTop = "";
	page.style.overflowAnchor = held ? "none" : ""; // otherwise the browser would adjust the position too
	const before = held?.getBoundingClientRect().top;
	change();
	if (!held?.isConnected) return;
	const off = () => held.getBoundingClientRect().top - before;
	scrollBy(0, off());
	if (off() >= 1) { // the page is too short to scroll that far
		page.style.paddingBottom = `${(parseFloat(page.style.paddingBottom) || 0) + off()}px`;
		scrollBy(0, off());
	} else if (off() <= -1) {
		main.style.marginTop = `${(parseFloat(main.style.marginTop) || 0) - off()}px`;
	}
};

// tell announces text to screen readers without interrupting them.
const tell = (text) => { document.getElementById("news").textContent = text.trim().replace(/\s+/g, " "); };

// tellNews announces the elements whose data-news attribute has changed. That attribute does not include elapsed times.
const tellNews = (page) => {
	const news = [...page.querySelectorAll("[data-news]")].filter((part) => {
		const old = document.getElementById(part.id);
		return old && old.dataset.news !== part.dataset.news;
	});
	if (news.length > 0) tell(news.map((part) => part.textContent).join(" "));
};

const show = (page) => {
	let still = false;
	for (const part of document.querySelectorAll("[data-live]")) {
		const fresh = page.getElementById(part.id);
		if (!fresh) continue;
		if (!inUse(part)) update(part, fresh);
		else if (!updateRows(part, fresh)) still = true;
	}
	live.textContent = still ? "The list is paused while you use it" : "Live";
	live.className = still ? "still" : "";
};

let moved = -every; // when the pointer last moved
addEventListener("pointermove", () => { moved = performance.now(); });
const sleep = (ms) => new Promise((next) => setTimeout(next, ms));

// An error page reloads as soon as the request succeeds. A page without live content fetches only the status bar.
const again = main.querySelector("[data-again]");
const source = again || main.querySelector("[data-live]") ? location.href : document.querySelector(".brand").href + "state";

const refresh = async () => {
	const answer = await fetch(source, { headers: { Accept: "text/html" }, signal: AbortSignal.timeout(patience) });
	const page = new DOMParser().parseFromString(await answer.text(), "text/html");
	if (answer.status === 401 || again && answer.ok) return location.reload();
	if (!answer.ok) throw new Error(page.querySelector("h1")?.textContent);
	setClocks(page);
	while (performance.now() - moved < 300) await sleep(100); // the user may be about to click
	tellNews(page);
	steady(() => show(page));
};

const watch = async () => {
	for (let last = new Date(), away = false; ; await sleep(every)) {
		if (document.visibilityState !== "visible") continue;
		try {
			await refresh();
			if (away) tell("The connection is restored.");
			[last, away] = [new Date(), false];
		} catch (error) {
			const why = error instanceof TypeError || error.name === "TimeoutError" ? "" : error.message;
			live.textContent = `Updates are failing. This page was last updated at ${clock(last)}. ${why}`;
			live.className = "away";
			if (!away) tell(live.textContent);
			away = true;
		}
	}
};

setClocks(document);
document.getElementById("zone").textContent = zone;
const zoneField = document.querySelector(".filter [name=zone]");
if (zoneField) zoneField.value = zone;
if (live) watch();

// Ignore the second click of a double click, which was meant for the button that opened the dialog.
addEventListener("click", (click) => { if (click.detail > 1 && click.target.closest(".ask")) click.preventDefault(); });

// A chart is one tab stop, which is its last step. The arrow keys, Home and End move between its steps.
addEventListener("keydown", (press) => {
	const step = press.target, steps = step.closest?.(".points");
	if (!steps || press.altKey || press.ctrlKey || press.metaKey) return;
	if (press.key === "Tab") return steps.lastElementChild.focus(); // the browser continues from there
	const to = { ArrowLeft: step.previousElementSibling, ArrowRight: step.nextElementSibling, Home: steps.firstElementChild, End: steps.lastElementChild }[press.key];
	if (to === undefined) return;
	press.preventDefault();
	to?.focus();
});

// Continue a bulk redrive or discard automatically.
document.querySelector("form[data-go-on]")?.requestSubmit();
