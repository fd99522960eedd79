// Adds the proof of the session to each request. Browsers send a cookie to every port of its host, but keep
// localStorage for one origin: so the cookie alone opens nothing.
'use strict'

/** @type {(url: string) => string} */
function withProof(url) {
  const address = new URL(url, location.href)
  address.searchParams.set('_', localStorage.getItem('proof') ?? 'none')
  return address.href
}

{
  const { proof, user, resume } = document.documentElement.dataset
  const shown = new URL(location.href)
  if (proof) {
    localStorage.setItem('proof', proof)
    localStorage.setItem('user', user ?? '')
    location.replace(withProof('/'))
  } else if (resume !== undefined) {
    location.replace(withProof(location.href))
  } else if (shown.searchParams.has('_')) {
    shown.searchParams.delete('_')
    history.replaceState(null, '', shown)
  }

  // A plain click saves the detour through the page that resumes the session.
  addEventListener('click', event => {
    const link = event.target instanceof Element ? event.target.closest('a') : null
    const isPlain = !(event.defaultPrevented || event.ctrlKey || event.metaKey || event.shiftKey || event.altKey)
    if (isPlain && link?.origin === location.origin && !link.getAttribute('href')?.startsWith('#')) {
      event.preventDefault()
      location.assign(withProof(link.href))
    }
  })
    addEventListener('submit', event => {
    const form = event.target
    if (!(form instanceof HTMLFormElement)) return
    // A field may have the name `action`, which hides the property.
    const action = new URL(form.getAttribute('action') ?? '', location.href)
    if (form.getAttribute('method') === 'post') return form.setAttribute('action', withProof(action.href))
    // The browser would replace the query, and the proof with it.
    event.preventDefault()
    for (const [name, value] of new FormData(form)) action.searchParams.set(name, String(value))
    location.assign(withProof(action.href))
  })
}
