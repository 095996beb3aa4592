<!-- @component Lies above the page, so that an edit survives the end of a login. -->
<script lang="ts">
  import { on } from 'svelte/events'
  import { Failure, post } from '../lib/api'
  import { app } from '../lib/app.svelte'
  import { logins, logInWithPassword, logOut, startLogin } from '../lib/login'
  import { renewal, RENEWAL_RETRY_MS } from '../lib/renewal.svelte'
  import Dialog from './Dialog.svelte'
  import Problem from './Problem.svelte'

  const RETRY_MS = 3000
  const previous = app.session?.user
  // The name of an issuer's user has a colon, and no password belongs to it.
  const passwordUser = previous?.includes(':') ? undefined : previous
  const credentials = $state({ user: passwordUser ?? '', password: '' })
  let issuers = $state.raw<string[]>([])
  let issuersFailure = $state.raw<Failure>()
  let starting = $state<string>()

  // Pages request nothing during a login, so this one retries by itself.
  $effect(() => {
    const timer = setTimeout(loadIssuers, issuersFailure ? RETRY_MS : 0)
    return () => clearTimeout(timer)
  })
  $effect(() => on(logins, 'message', () => enter().catch(fail)))
  $effect(() => {
    const timer = setInterval(enterIfRenewed, RENEWAL_RETRY_MS)
    return () => clearInterval(timer)
  })

  /** A login that has expired during an outage continues by itself afterwards. */
  async function enterIfRenewed() {
    if (app.isVisible && !renewal.isPaused && (await renewal.run())) await enter().catch(fail)
  }

  async function loadIssuers() {
    try {
      issuers = await post('issuers', {})
      issuersFailure = undefined
    } catch (thrown) {
      issuersFailure = Failure.of(thrown)
    }
  }

  function fail(thrown: unknown) {
    app.loginFailure = Failure.of(thrown)
  }

  async function enter() {
    const session = await post('access/session', {})
    // The page holds data that only the previous user may read.
    if (previous && previous !== session.user) return location.reload()
    app.session = session
    app.loginFailure = undefined
    app.needsLogin = false
  }

  function onsubmit(event: Event) {
    event.preventDefault()
    logInWithPassword(credentials).then(enter).catch(fail)
  }

  async function start(issuer: string) {
    starting = issuer
    app.loginFailure = undefined
    await startLogin(issuer).catch(fail)
    starting = undefined
  }
</script>

<Dialog label="Log in" width={380}>
  <form class="stack" {onsubmit}>
    <div>
      <h2>Log in to {location.host}</h2>
      {#if previous}
        <p class="muted">Your login has expired. Your edits are kept.</p>
      {:else if !issuers.length}
        <p class="muted">Use your name and password for the store.</p>
      {/if}
    </div>
    <Problem error={app.loginFailure ?? renewal.failure ?? issuersFailure} />
    {#each issuers as issuer}
      <button type="button" class="primary issuer" disabled={starting === issuer} onclick={() => start(issuer)}>
        Continue with {issuer}
      </button>
    {/each}
    {#if issuers.length}<p class="divider row muted small">or as a user of the store</p>{/if}
    <label>User<input required autocomplete="username" autocapitalize="none" bind:value={credentials.user} /></label>
    <label>
      Password<input
        type="password"
        autocomplete="current-password"
        data-focus={passwordUser}
        bind:value={credentials.password}
      />
    </label>
    <div class="row">
      {#if renewal.retryingSince}<button type="button" onclick={logOut}>Log out</button>{/if}
      <span class="grow"></span>
      <button class={{ primary: !issuers.length }}>Log in</button>
    </div>
  </form>
</Dialog>

<style>
  .issuer {
    justify-content: center;
  }
  .divider::before,
  .divider::after {
    flex: 1;
    border-top: 1px solid var(--line);
    content: '';
  }
</style>
