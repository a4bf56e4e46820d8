// The form that takes a user name and a password.

import { Refused, signIn } from './api.js'
import { html, useState } from './preact.js'
import { capitalize } from './words.js'

/** @param {{ demand?: Refused, close: () => void }} props `demand` is set if the node shows nothing without authentication. */
export function SignIn({ demand, close }) {
  const [{ busy, error }, setState] = useState({ busy: false, error: '' })
  if (demand && !demand.metadata.login) return html`<section class="verdict bad"><h1>Authentication is required</h1><p>${capitalize(demand.message)}</p></section>`

  /** @param {SubmitEvent} event */
  function submit(event) {
    event.preventDefault()
    const form = new FormData(/** @type {HTMLFormElement} */ (event.target))
    setState({ busy: true, error: '' })
    signIn(String(form.get('name')).trim(), String(form.get('password'))).then(
      () => location.reload(),
      error => setState({ busy: false, error: error instanceof Refused && error.status === 401 ? 'Wrong user name or password.' : capitalize(error.message) }),
    )
  }

  return html`<form class="panel sign-in" onSubmit=${submit}>
    <h1>Sign in</h1>
    <label>User name<input name="name" autocomplete="username" autocapitalize="none" required autofocus /></label>
    <label>Password<input name="password" type="password" autocomplete="current-password" required /></label>
    <div role="alert">${error && html`<p class="refusal">${error}</p>`}</div>
    <p class="actions"><button class="main" disabled=${busy}>Sign in</button>${!demand && html`<button type="button" onClick=${close}>Back</button>`}</p>
  </form>`
}
