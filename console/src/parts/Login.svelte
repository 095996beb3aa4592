<!-- @component Lies above the page, so that an edit survives the end of a login. -->
<script lang="ts">
  import { Failure, post } from '../lib/api'
  import { app } from '../lib/app.svelte'
  import Dialog from './Dialog.svelte'
  import Problem from './Problem.svelte'

  const previous = app.session?.user
  const credentials = $state({ user: previous ?? '', password: '' })
  let error = $state.raw<Failure>()

  async function onsubmit(event: Event) {
    event.preventDefault()
    try {
      await post('login', credentials)
      // The page holds data that only the previous user may read.
      if (previous && previous !== credentials.user) return location.reload()
      app.session = await post('access/session', {})
      app.needsLogin = false
    } catch (thrown) {
      error = Failure.of(thrown)
    }
  }
</script>

<Dialog label="Log in" width={380}>
  <form class="stack" {onsubmit}>
    <div>
      <h2>Log in to {location.host}</h2>
      <p class="muted">
        {previous ? 'Your login has expired. Your edits are kept.' : 'Use your name and password for the store.'}
      </p>
    </div>
    <label>User<input required autocomplete="username" autocapitalize="none" bind:value={credentials.user} /></label>
    <label>
      Password<input
        type="password"
        autocomplete="current-password"
        data-focus={previous}
        bind:value={credentials.password}
      />
    </label>
    <Problem {error} />
    <div class="row"><span class="grow"></span><button class="primary">Log in</button></div>
  </form>
</Dialog>
