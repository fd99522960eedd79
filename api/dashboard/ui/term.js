// A small terminal: what a shell, top, vi and less need of a VT100 (ECMA-48): cursor, colours, erasing, scrolling, a second screen.
// It has no characters of two columns, no mouse, no line drawing sets and no 24-bit colours.
'use strict'
{
  /** A character and its classes. @typedef {[string, string]} Cell */
  const host = /** @type {HTMLElement} */ (document.querySelector('[data-terminal]'))
  const url = `/terminal/${host.dataset.terminal}`
  const probe = document.createElement('div')
  probe.textContent = 'm'.repeat(100)
  probe.style.width = 'max-content'
  host.append(probe)
  const cell = { w: probe.getBoundingClientRect().width / 100, h: probe.getBoundingClientRect().height }
  /** The lines that have left the first screen at its top, and the screen. */
  const earlier = document.createElement('div'), shown = document.createElement('div')
  const SCROLLBACK = 5000
  /** @type {Cell[][]} */
  let leaving = []
  /** Only a field gets the characters of dead keys, of input methods and of a phone's keyboard. */
  const field = document.createElement('textarea')
  field.ariaLabel = 'Terminal'
  field.autocapitalize = 'off'
  field.spellcheck = false
  host.replaceChildren(earlier, shown, field)
  const measure = () => [Math.max(20, Math.floor((host.clientWidth - 20) / cell.w)), Math.max(5, Math.floor((host.clientHeight - 16) / cell.h))]
  let [cols, rows] = measure()
  /** @type {() => Cell[]} */
  const blank = () => Array.from({ length: cols }, () => [' ', ''])
  const screen = () => Array.from({ length: rows }, blank)
  /** The first screen and its cursor, while the second one is shown.
   * @type {[Cell[][], number, number] | null} */
  let other = null
  let lines = screen(), x = 0, y = 0, style = '', saved = [0, 0], top = 0, bottom = rows - 1
  let isHidden = false, isApplication = false, isWrapping = false, text = '', timer = 0
  /** @type {string | null} */
  let session = null
  const flags = new Map()

  /** @type {(n: number, low: number, high: number) => number} */
  const clamp = (n, low, high) => Math.min(high, Math.max(low, n))
  /** @param {number} n lines up, or down if negative */
  const scroll = (n, from = top) => {
    for (; n > 0; n--) { lines.splice(from, 1); lines.splice(bottom, 0, blank()) }
    for (; n < 0; n++) { lines.splice(bottom, 1); lines.splice(from, 0, blank()) }
  }
  const down = () => {
    if (y !== bottom) { y = Math.min(rows - 1, y + 1); return }
    if (top === 0 && !other) leaving.push(lines[0])
    // A hidden tab draws nothing.
    if (leaving.length > 2 * SCROLLBACK) leaving = leaving.slice(-SCROLLBACK)
    scroll(1)
  }
  /** @param {string} char */
  const put = char => {
    if (isWrapping) { x = 0; down(); isWrapping = false }
    lines[y][x] = [char, style]
    x === cols - 1 ? isWrapping = true : x++
  }
  /** @type {(line: number, from: number, to: number) => void} */
  const erase = (line, from, to) => { for (let i = from; i < to; i++) lines[line][i] = [' ', ''] }

  /** Select Graphic Rendition. @param {number[]} codes */
  const paint = codes => {
    for (let i = 0; i < codes.length; i++) {
      const n = codes[i]
      if (n === 0) flags.clear()
      else if (n === 1) flags.set('bold', 'b')
      else if (n === 4) flags.set('line', 'u')
      else if (n === 7) flags.set('swap', 'v')
      else if (n === 22) flags.delete('bold')
      else if (n === 24) flags.delete('line')
      else if (n === 27) flags.delete('swap')
      else if ((n >= 30 && n <= 37) || (n >= 90 && n <= 97)) flags.set('ink', `f${n % 10}`)
      else if ((n >= 40 && n <= 47) || (n >= 100 && n <= 107)) flags.set('paper', `g${n % 10}`)
      else if (n === 39) flags.delete('ink')
      else if (n === 49) flags.delete('paper')
      else if (n === 38 || n === 48) { if (codes[i + 1] === 5) flags.set(n === 38 ? 'ink' : 'paper', `${n === 38 ? 'f' : 'g'}${codes[i + 2] % 8}`); i += codes[i + 1] === 5 ? 2 : 4 }
    }
    style = [...flags.values()].join(' ')
  }

  /** A control sequence: its private mark, parameters and final character.
   * @type {(mark: string, given: string, end: string) => void} */
  const control = (mark, given, end) => {
    const n = given.split(';').map(Number), m = n[0] || 1
    isWrapping = false
    if (mark === '?') {
      for (const mode of n) {
        if (mode === 1) isApplication = end === 'h'
        if (mode === 25) isHidden = end === 'l'
        if (mode === 47 || mode === 1047 || mode === 1049) {
          if (end === 'h' && !other) { other = [lines, x, y]; lines = screen() }
          else if (end === 'l' && other) { [lines, x, y] = other; other = null }
        }
      }
      return
    }
    switch (end) {
      case 'A': y = Math.max(0, y - m); break
      case 'B': case 'e': y = Math.min(rows - 1, y + m); break
      case 'C': case 'a': x = Math.min(cols - 1, x + m); break
      case 'D': x = Math.max(0, x - m); break
      case 'E': y = Math.min(rows - 1, y + m); x = 0; break
      case 'F': y = Math.max(0, y - m); x = 0; break
      case 'G': case '`': x = clamp(m - 1, 0, cols - 1); break
      case 'd': y = clamp(m - 1, 0, rows - 1); break
      case 'H': case 'f': y = clamp(m - 1, 0, rows - 1); x = clamp((n[1] || 1) - 1, 0, cols - 1); break
      case 'J':
        if (n[0] === 0) { erase(y, x, cols); for (let i = y + 1; i < rows; i++) lines[i] = blank() }
        else if (n[0] === 1) { for (let i = 0; i < y; i++) lines[i] = blank(); erase(y, 0, x + 1) }
        else if (n[0] === 3) { leaving = []; earlier.replaceChildren() }
        else lines = screen()
        break
      case 'K': n[0] === 0 ? erase(y, x, cols) : erase(y, 0, n[0] === 1 ? x + 1 : cols); break
      case 'L': scroll(-m, y); break
      case 'M': scroll(m, y); break
      case 'P': lines[y].splice(x, m); while (lines[y].length < cols) lines[y].push([' ', '']); break
      case '@': for (let i = 0; i < m; i++) lines[y].splice(x, 0, [' ', '']); lines[y].length = cols; break
      case 'X': erase(y, x, Math.min(cols, x + m)); break
      case 'S': scroll(m); break
      case 'T': scroll(-m); break
      case 'r': top = clamp(m - 1, 0, rows - 1); bottom = clamp((n[1] || rows) - 1, top, rows - 1); x = 0; y = 0; break
      case 's': saved = [x, y]; break
      case 'u': [x, y] = saved; break
      case 'm': paint(n); break
      case 'n': if (m === 6) send(`\x1b[${y + 1};${x + 1}R`); break
    }
  }

  /** Shows all whole sequences; the rest waits for more. @param {string} more */
  const read = more => {
    text += more
    const one = /\x1b\[([?>=!]?)([\d;]*)[ -/]*([@-~])|\x1b\][^\x07\x1b]*(?:\x07|\x1b\\)|\x1b[()][0-9A-B]|\x1b([^[\]()])|([\s\S])/y
    while (one.lastIndex < text.length) {
      const from = one.lastIndex
      if (text[from] === '\x1b' && (text.length === from + 1 || (/[[\]()]/.test(text[from + 1]) && !/^\x1b(\[[?>=!]?[\d;]*[ -/]*[@-~]|\][^\x07\x1b]*(\x07|\x1b\\)|[()].)/.test(text.slice(from, from + 999))))) { text = text.slice(from); return draw() }
      const [, mark, given, end, escape, char] = /** @type {string[]} */ (one.exec(text))
      if (end) control(mark, given, end)
      else if (escape === '7') saved = [x, y]
      else if (escape === '8') [x, y] = saved
      else if (escape === 'M') y === top ? scroll(-1) : y--
      else if (char === '\n') down()
      else if (char === '\r') { x = 0; isWrapping = false }
      else if (char === '\b') { x = Math.max(0, x - 1); isWrapping = false }
      else if (char === '\t') x = Math.min(cols - 1, (x & ~7) + 8)
      else if (char >= ' ') put(char)
    }
    text = ''
    draw()
  }

  /** @param {Cell[]} line @param {number} cursor its column, or -1 */
  const row = (line, cursor) => {
    const element = document.createElement('div')
    const look = (/** @type {number} */ at) => line[at][1] + (at === cursor ? ' cursor' : '')
    for (let from = 0, to; from < line.length; from = to) {
      for (to = from + 1; to < line.length && look(to) === look(from);) to++
      const run = document.createElement('span')
      run.className = look(from)
      run.textContent = line.slice(from, to).map(c => c[0]).join('')
      element.append(run)
    }
    return element
  }
  const draw = () => { timer ||= requestAnimationFrame(() => {
    timer = 0
    const isFollowing = host.scrollTop + host.clientHeight > host.scrollHeight - cell.h
    earlier.append(...leaving.splice(0).slice(-SCROLLBACK).map(line => row(line, -1)))
    for (let extra = earlier.childElementCount - SCROLLBACK; extra > 0; extra--) earlier.firstChild?.remove()
    shown.replaceChildren(...lines.map((line, i) => row(line, i === y && !isHidden ? x : -1)))
    if (isFollowing) host.scrollTop = host.scrollHeight
  }) }

  // Keys are sent in order, those that wait together.
  let waiting = '', isSending = false
  /** @param {string} bytes */
  const send = async bytes => {
    waiting += bytes
    if (isSending || !session) return
    isSending = true
    while (waiting) { const body = waiting; waiting = ''; await fetch(withProof(`/terminal/${session}/in`), { method: 'POST', body }) }
    isSending = false
  }
  /** @type {Record<string, string>} */
  const KEYS = { Enter: '\r', Backspace: '\x7f', Tab: '\t', Escape: '\x1b', Delete: '\x1b[3~', PageUp: '\x1b[5~', PageDown: '\x1b[6~', Insert: '\x1b[2~' }
  /** @type {Record<string, string>} */
  const ARROWS = { ArrowUp: 'A', ArrowDown: 'B', ArrowRight: 'C', ArrowLeft: 'D', Home: 'H', End: 'F' }
  host.addEventListener('keydown', event => {
    const { key, ctrlKey, altKey, shiftKey, metaKey } = event
    if (event.isComposing) return
    if (metaKey || (ctrlKey && shiftKey && !altKey)) { if (key === 'Escape') field.blur(); return }
    // Windows reports AltGr as Ctrl and Alt.
    const isAltGr = event.getModifierState('AltGraph') || (ctrlKey && altKey)
    const code = ctrlKey && !isAltGr && key.length === 1 ? String.fromCharCode(key.toUpperCase().charCodeAt(0) & 31)
      : ARROWS[key] ? `\x1b${isApplication ? 'O' : '['}${ARROWS[key]}` : KEYS[key] ?? (key.length === 1 ? key : '')
    if (!code) return
    event.preventDefault()
    host.scrollTop = host.scrollHeight
    send((altKey && !isAltGr ? '\x1b' : '') + code)
  })
  const sendField = () => { send(field.value.replaceAll('\n', '\r')); field.value = '' }
  field.addEventListener('input', event => { if (!event.isComposing) sendField() })
  field.addEventListener('compositionend', sendField)
  host.addEventListener('click', () => { if (getSelection()?.isCollapsed) field.focus({ preventScroll: true }) })
  host.addEventListener('paste', event => { event.preventDefault(); send((event.clipboardData?.getData('text') ?? '').replaceAll('\n', '\r')) })
  addEventListener('resize', () => {
    const [w, h] = measure()
    if (w === cols && h === rows) return
    // The cursor's line stays on the screen.
    const dropped = Math.max(0, y + 1 - h)
    if (!other) leaving.push(...lines.slice(0, dropped))
    const old = lines.slice(dropped, dropped + h)
    ;[cols, rows, top, bottom] = [w, h, 0, h - 1]
    lines = screen()
    old.forEach((line, i) => line.slice(0, w).forEach((c, j) => { lines[i][j] = c }))
    ;[x, y] = [Math.min(x, w - 1), y - dropped]
    if (session) fetch(withProof(`/terminal/${session}/in?w=${w}&h=${h}`), { method: 'POST' })
    draw()
  })

  const run = async () => {
    field.focus()
    const answer = await fetch(withProof(`${url}/open?w=${cols}&h=${rows}`), { method: 'POST' })
    if (!answer.ok) return read(`${await answer.text()}\r\n`)
    session = answer.headers.get('x-session')
    send('')
    const stream = /** @type {ReadableStream<any>} */ (answer.body).pipeThrough(new TextDecoderStream()).getReader()
    for (let piece; !(piece = await stream.read()).done;) read(piece.value)
    session = null
    read('\r\n\x1b[7m The shell has ended. Reload the page for another one. \x1b[0m')
  }
  run()
}
