// Keeps pages live, and adds filters, logs, copied commands and keyboard shortcuts.
// Types are checked by `tsc --checkJs` (deploy/test).
'use strict'

/** @type {(selector: string, from?: ParentNode) => any[]} */
const all = (selector, from = document) => [...from.querySelectorAll(selector)]
/** @type {(selector: string, from?: ParentNode) => any} */
const one = (selector, from = document) => from.querySelector(selector)
/** @type {(id: string) => any} */
const byId = id => document.getElementById(id)
/** Only for pieces that our server made. */
const own = { createHTML: (/** @type {string} */ html) => html }
const policy = /** @type {any} */ (globalThis).trustedTypes?.createPolicy('skep', own) ?? own
/** The difference from the cluster's clock in milliseconds. */
const skew = Date.now() - Number(document.body.dataset.now || Date.now())
document.documentElement.classList.add('js')

// --- Live pieces -----------------------------------------------------------------------------------------------------

/** @param {string} html */
function parse(html) {
  const box = document.createElement('template')
  box.innerHTML = policy.createHTML(html)
  return /** @type {any} */ (box.content.firstElementChild)
}

/** Puts pieces that are on the page, or have just arrived, in the places that a new element has for them.
 * @param {any} element @param {Map<string, any>} fresh */
function fill(element, fresh) {
  for (const room of all('template[data-keep]', element)) {
    const piece = fresh.get(room.dataset.keep) ?? byId(room.dataset.keep)
    piece ? room.replaceWith(piece) : room.remove()
  }
  return element
}

/** Makes `old` equal to `now`, and touches nothing else: focus, selection, scrolling and open details stay.
 * @param {any} old @param {any} now @param {Map<string, any>} fresh */
function morph(old, now, fresh) {
  if (old.matches('.log.past')) return updateLog(old, now)
  for (const { name } of [...old.attributes]) if (name !== 'open' && !now.hasAttribute(name)) old.removeAttribute(name)
  for (const { name, value } of now.attributes) if (name !== 'open' && old.getAttribute(name) !== value) old.setAttribute(name, value)
  let at = old.firstChild
  for (const want of [...now.childNodes]) {
    const keep = want.dataset?.keep
    const id = keep ?? want.id
    const have = id ? (fresh.get(id) ?? byId(id)) : at
    const isSame = have && (keep || (have.nodeName === want.nodeName && (have.id ?? '') === (want.id ?? '')))
    if (!isSame) {
      if (!keep) old.insertBefore(want.nodeType === 1 ? fill(want, fresh) : want, at)
      continue
    }
    if (have === at) at = at.nextSibling
    else old.insertBefore(have, at)
    if (keep) continue
    if (want.nodeType !== 1) { if (have.data !== want.data) have.data = want.data }
    else morph(have, want, fresh)
  }
  while (at) { const next = at.nextSibling; at.remove(); at = next }
}

/** @param {Element} box */
const isAtEnd = box => box.scrollTop + box.clientHeight > box.scrollHeight - 40

/** Lines must not move while they are read, so new ones wait until the reader is back at the end.
 * @param {any} log @param {any} now */
function updateLog(log, now) {
  log.onscroll = null
  log.classList.toggle('held', !isAtEnd(log))
  if (!isAtEnd(log)) {
    log.onscroll = () => updateLog(log, now)
    return
  }
  log.replaceChildren(...now.childNodes)
  log.scrollTop = log.scrollHeight
}

/** @type {EventSource} */
let feed
/** @param {string | number} revision */
function follow(revision) {
  const at = encodeURIComponent(location.pathname + location.search)
  feed = new EventSource(withProof(`/live?at=${at}&revision=${revision}`))
  feed.onopen = () => { byId('offline').hidden = true }
  feed.onerror = () => {
    byId('offline').hidden = false
    // A browser reconnects by itself after a broken connection, but not after an answer with an error.
    if (feed.readyState === EventSource.CLOSED) setTimeout(reconnect, 2000)
  }
  feed.addEventListener('gone', () => { feed.close(); location.reload() })
  feed.onmessage = event => {
    const fresh = new Map()
    for (const html of JSON.parse(event.data)) {
      const now = parse(html), old = byId(now.id)
      old ? morph(old, now, fresh) : fresh.set(now.id, fill(now, fresh))
    }
    all('form.act').forEach(spell)
    ages()
    sift()
  }
}
async function reconnect() {
  if (document.hidden || feed.readyState !== EventSource.CLOSED) return
  const answer = await fetch(withProof('/services'), { method: 'HEAD' }).catch(() => undefined)
  if (answer?.status !== 401) return follow(0)
  byId('offline').hidden = true
  byId('ended').hidden = false
}
if (document.body.dataset.revision) {
  follow(document.body.dataset.revision)
  // A hidden tab costs the cluster nothing, and leaves its connection to others: a browser has six for a server without TLS.
  document.addEventListener('visibilitychange', () => { feed.close(); if (!document.hidden) follow(0) })
}

// --- Times, filters, commands ----------------------------------------------------------------------------------------

const CLOCK = new Intl.DateTimeFormat('en-GB', { day: 'numeric', month: 'short', hour: '2-digit', minute: '2-digit', second: '2-digit' })
function ages() {
  const now = Date.now() - skew
  for (const time of all('time')) {
    const then = Date.parse(time.dateTime), seconds = Math.max(0, (now - then) / 1000)
    const units = /** @type {[number, string][]} */ ([[86400, 'd'], [3600, 'h'], [60, 'min'], [1, 's']])
    const [unit, word] = units.find(([size]) => seconds >= size) ?? [1, 's']
    const long = `${Math.floor(seconds / unit)} ${word}`, lasts = time.closest('.lasts')
    const age = lasts ? `for ${long}` : seconds < 2 ? 'now' : `${long} ago`
    const text = time.closest('.clock') ? CLOCK.format(then).replace(',', '') : age
    if (time.textContent !== text) time.textContent = text
    time.title = new Date(then).toLocaleString()
  }
}
ages()
setInterval(ages, 5000)

/** Hides the rows that the page's filter does not match. */
function sift() {
  const field = one('.filter')
  if (!field) return
  const words = field.value.toLowerCase().split(/\s+/), isBad = one('[data-only]')?.checked
  for (const row of all(field.dataset.rows)) {
    const text = row.textContent.toLowerCase()
    row.hidden = !words.every((/** @type {string} */ word) => text.includes(word)) || (isBad && row.dataset.look !== 'bad')
  }
  for (const head of all('tr.stack')) head.hidden = !one('tr:not(.stack):not([hidden])', head.parentNode)
}
sift()

/** @param {string} text */
const quoted = text => /^[\w@%+=:,./-]+$/.test(text) ? text : `'${text.replaceAll("'", String.raw`'\''`)}'`
/** Shows the command for what the form's field has now. @param {any} form */
function spell(form) {
  // Who may not act has the command, but no field.
  if (!one('button:not(.copy)', form)) return
  const value = (/** @type {string} */ _, /** @type {string} */ name) => quoted(form.elements[name].value)
  one('code', form).textContent = form.dataset.command.replace(/\{(\w+)\}/g, value)
}
document.addEventListener('input', event => {
  const target = /** @type {any} */ (event.target)
  if (target.matches('.filter, [data-only]')) sift()
  const form = target.closest('form.act')
  if (form) spell(form)
})
document.addEventListener('click', async event => {
  const copy = /** @type {any} */ (event.target).closest('.copy')
  if (!copy) return
  const code = one('code', copy.parentNode)
  getSelection()?.selectAllChildren(code)
  await navigator.clipboard?.writeText(code.textContent)
  copy.textContent = 'Copied'
  setTimeout(() => { copy.textContent = 'Copy' }, 1500)
})

const user = one('#logout span')
if (user) user.textContent = `\u00a0${localStorage.getItem('user') ?? ''}`
byId('back')?.addEventListener('click', (/** @type {Event} */ event) => { event.preventDefault(); history.back() })

// --- Keyboard shortcuts ----------------------------------------------------------------------------------------------

/** @type {Record<string, [string, () => void]>} */
const KEYS = {
  '/': ['search on this page', () => one('main input[type=search]')?.focus()],
  j: ['next link', () => step(1)],
  k: ['previous link', () => step(-1)],
  l: ['logs', () => one('#logs input')?.focus()],
  c: ['actions', () => one('#actions input:not([type=hidden])')?.focus()],
  u: ['back', () => history.back()],
  '?': ['this list', () => help()],
}
/** @param {number} by */
function step(by) {
  const links = all('main :is(th, h2) a').filter(link => link.offsetParent)
  const at = links.indexOf(document.activeElement)
  links[at < 0 ? (by > 0 ? 0 : links.length - 1) : Math.min(links.length - 1, Math.max(0, at + by))]?.focus()
}
function help() {
  const box = document.createElement('dialog'), list = document.createElement('dl')
  const pages = all('header nav a').map((link, i) => [String(i + 1), link.textContent])
  const keys = Object.entries(KEYS).map(([key, [what]]) => [key, what])
  for (const [key, what] of [...pages, ...keys, ['Enter', 'open'], ['Esc', 'leave a field']]) {
    const name = document.createElement('dt'), text = document.createElement('dd')
    name.textContent = key
    text.textContent = what
    list.append(name, text)
  }
  box.append(list)
  box.onclose = () => box.remove()
  box.onclick = () => box.close()
  document.body.append(box)
  box.showModal()
}
byId('keys')?.addEventListener('click', help)
document.addEventListener('keydown', event => {
  const target = /** @type {any} */ (event.target)
  if (event.ctrlKey || event.metaKey || event.altKey || target.closest('.terminal')) return
  if (target.matches('input:not([type=checkbox]), textarea')) { if (event.key === 'Escape') target.blur(); return }
  const page = all('header nav a')[Number(event.key) - 1]
  if (!page && !Object.hasOwn(KEYS, event.key)) return
  event.preventDefault()
  page ? page.click() : KEYS[event.key][1]()
})

// --- Logs ------------------------------------------------------------------------------------------------------------

for (const past of all('.log.past')) past.scrollTop = past.scrollHeight
addEventListener('hashchange', () => one('details:target')?.setAttribute('open', ''))

const logs = one('[data-logs]')
if (logs) {
  const out = one('.log', logs), field = one('input', logs), button = one('button', logs)
  /** @type {EventSource | undefined} */
  let source
  /** @type {ReturnType<typeof setTimeout> | undefined} */
  let timer
  let isFollowing = true
  const show = () => {
    source?.close()
    source = new EventSource(withProof(`${logs.dataset.logs}?q=${encodeURIComponent(field.value)}`))
    source.onopen = () => out.replaceChildren()
    source.onmessage = event => {
      for (const line of JSON.parse(event.data)) add(line)
      while (out.childElementCount > 2000) out.firstChild.remove()
      if (isFollowing) out.scrollTop = out.scrollHeight
    }
  }
  /** Time, slot, node, whether it is of standard error, text.
   * @param {[number, string, string, boolean, string]} entry */
  const add = ([at, slot, node, isError, text]) => {
    const line = document.createElement('div'), time = document.createElement('i'), from = document.createElement('b')
    const plain = text.replace(/\x1b\[[\d;]*[A-Za-z]/g, ''), wanted = field.value.toLowerCase()
    time.textContent = at ? new Date(at).toLocaleTimeString('en-GB') : ''
    from.textContent = slot === '0' ? node : slot
    from.title = `task ${slot} on ${node}`
    from.className = `s${Number(slot) % 6}`
    line.dataset.at = String(at)
    if (isError || /\b(error|fatal|panic|exception)\b/i.test(plain)) line.className = 'bad'
    else if (/\bwarn(ing)?\b/i.test(plain)) line.className = 'warn'
    line.append(time, from)
    let rest = plain
    for (let i; wanted && (i = rest.toLowerCase().indexOf(wanted)) >= 0;) {
      const mark = document.createElement('mark')
      mark.textContent = rest.slice(i, i + wanted.length)
      line.append(rest.slice(0, i), mark)
      rest = rest.slice(i + wanted.length)
    }
    line.append(rest)
    // The tasks send their earlier lines one after the other: each line goes where its time is.
    let before = out.lastElementChild
    while (before && Number(before.dataset.at) > at) before = before.previousElementSibling
    before ? before.after(line) : out.prepend(line)
  }
  /** @param {boolean} now */
  const set = now => {
    isFollowing = now
    button.setAttribute('aria-pressed', now)
    if (now && source?.readyState === EventSource.CLOSED) show()
  }
  document.addEventListener('visibilitychange', () => { document.hidden ? source?.close() : isFollowing && show() })
  out.onscroll = () => set(isAtEnd(out))
  button.onclick = () => { set(!isFollowing); if (isFollowing) out.scrollTop = out.scrollHeight }
  field.oninput = () => { clearTimeout(timer); timer = setTimeout(show, 200) }
  show()
}
