<script lang="ts">
  import Boxes from '@lucide/svelte/icons/boxes'
  import Calendar from '@lucide/svelte/icons/calendar-clock'
  import Clock from '@lucide/svelte/icons/clock'
  import HardDrive from '@lucide/svelte/icons/hard-drive'
  import Inbox from '@lucide/svelte/icons/inbox'
  import KeyRound from '@lucide/svelte/icons/key-round'
  import Dashboard from '@lucide/svelte/icons/layout-dashboard'
  import Lock from '@lucide/svelte/icons/lock'
  import LogOut from '@lucide/svelte/icons/log-out'
  import Magnifier from '@lucide/svelte/icons/search'
  import Server from '@lucide/svelte/icons/server'
  import Sliders from '@lucide/svelte/icons/sliders-horizontal'
  import SunMoon from '@lucide/svelte/icons/sun-moon'
  import Users from '@lucide/svelte/icons/users'
  import Workflow from '@lucide/svelte/icons/workflow'
  import { untrack } from 'svelte'
  import { app, drafts, link } from './lib/app.svelte'
  import { environment } from './lib/environment'
  import { capital, clock } from './lib/format'
  import { every, Live, watchFreshness } from './lib/live.svelte'
  import { logOut } from './lib/login'
  import { renewal } from './lib/renewal.svelte'
  import logo from './logo.svg'
  import Access from './pages/Access.svelte'
  import Cluster from './pages/Cluster.svelte'
  import Configuration from './pages/Configuration.svelte'
  import Coordination from './pages/Coordination.svelte'
  import Hosts from './pages/Hosts.svelte'
  import Instance from './pages/Instance.svelte'
  import Jobs from './pages/Jobs.svelte'
  import Keys from './pages/Keys.svelte'
  import Overview from './pages/Overview.svelte'
  import Queues from './pages/Queues.svelte'
  import ServiceMap from './pages/ServiceMap.svelte'
  import Services from './pages/Services.svelte'
  import Timeline from './pages/Timeline.svelte'
  import Confirmation from './parts/Confirmation.svelte'
  import EnvironmentPicker from './parts/EnvironmentPicker.svelte'
  import Loaded from './parts/Loaded.svelte'
  import Login from './parts/Login.svelte'
  import Problem from './parts/Problem.svelte'
  import Search from './parts/Search.svelte'
  import Status from './parts/Status.svelte'

  const pages = [
    { name: 'overview', Icon: Dashboard, Page: Overview },
    { name: 'timeline', Icon: Clock, Page: Timeline },
    { name: 'services', Icon: Boxes, Page: Services },
    { name: 'map', Icon: Workflow, Page: ServiceMap },
    { name: 'hosts', Icon: HardDrive, Page: Hosts },
    { name: 'configuration', Icon: Sliders, Page: Configuration },
    { name: 'jobs', Icon: Calendar, Page: Jobs },
    { name: 'queues', Icon: Inbox, Page: Queues },
    { name: 'coordination', Icon: Lock, Page: Coordination },
    { name: 'keys', Icon: KeyRound, Page: Keys },
    { name: 'access', Icon: Users, Page: Access },
    { name: 'cluster', Icon: Server, Page: Cluster },
  ] as const
  /** Only links lead to these. */
  const unlisted = [{ name: 'instance', Page: Instance }]
  const current = $derived([...pages, ...unlisted].find(({ name }) => name === app.page) ?? pages[0])

  const session = new Live('access/session', () => ({}), every(60_000))
  $effect(() => {
    // Roles that were known before an outage still hold.
    const known = untrack(() => app.session)
    if (session.data && (session.data.is_root !== null || known?.user !== session.data.user)) app.session = session.data
  })
  watchFreshness()

  let toast = $derived(app.completed.message)
  $effect(() => {
    toast = app.completed.message
    const timer = setTimeout(() => (toast = ''), 4000)
    return () => clearTimeout(timer)
  })
  setInterval(() => (app.now = Date.now()), 1000)
  // A hidden tab doesn't renew its login, so the issuer's idle timeout still applies.
  setInterval(() => app.isActive && renewal.runIfDue(), 1000)

  const root = document.documentElement
  root.dataset.theme = localStorage.getItem('theme') ?? ''
  function switchTheme() {
    const other = matchMedia('(prefers-color-scheme: dark)').matches ? 'light' : 'dark'
    localStorage.setItem('theme', (root.dataset.theme = root.dataset.theme === other ? '' : other))
  }

  function onkeydown(event: KeyboardEvent) {
    const target = event.composedPath()[0]
    const isTyping =
      target instanceof HTMLElement && target.matches('input, select, [contenteditable]:not([aria-readonly])')
    const isShortcut = event.ctrlKey || event.metaKey ? event.key === 'k' : event.key === '/' && !isTyping
    if (isShortcut && !document.querySelector('dialog[open]')) {
      event.preventDefault()
      app.isSearching = true
    }
  }
</script>

<svelte:head>
  <title>{[capital(current.name), environment(), 'Folkmoot'].filter(Boolean).join(' · ')}</title>
</svelte:head>
<svelte:document onvisibilitychange={() => (app.isVisible = !document.hidden)} />
<svelte:window
  {onkeydown}
  onhashchange={() => (app.hash = location.hash)}
  onbeforeunload={(event) => drafts.keys.size + drafts.configs.size > 0 && event.preventDefault()}
/>

<div class="shell">
  <header>
    <a class="brand row" href={link('overview')}><img src={logo} alt="" width="26" height="26" />Folkmoot</a>
    <EnvironmentPicker />
    <button class="search muted" aria-keyshortcuts="/" onclick={() => (app.isSearching = true)}>
      <Magnifier /><span class="grow">Search</span><kbd aria-hidden="true">/</kbd>
    </button>
    <nav aria-label="Pages">
      {#each pages as { name, Icon }}
        <a class="entry" href={link(name)} aria-current={name === current.name}><Icon />{capital(name)}</a>
      {/each}
    </nav>
    <div class="account row">
      <span class="grow clip muted small">{app.session?.user ?? location.host}</span>
      {#if app.session?.is_read_only}<span class="tag">Read-only</span>{/if}
      <button class="quiet" aria-label="Switch theme" title="Switch theme" onclick={switchTheme}><SunMoon /></button>
      {#if app.session?.user}
        <button class="quiet" aria-label="Log out" title="Log out" onclick={logOut}>
          <LogOut />
        </button>
      {/if}
    </div>
  </header>
  <main class="stack" tabindex="-1">
    {#if app.session}
      {#if app.stale}
        <div class="notice warn stale" aria-live="polite">
          <Status
            tone="warn"
            text="This page may be out of date since {clock(app.stale.sinceMs, app.now)}: {app.stale.reason}"
          />
        </div>
      {/if}
      {#if !app.needsLogin}<Problem error={app.loginFailure ?? renewal.failure} />{/if}
      <current.Page />
    {:else if !app.needsLogin}
      <Loaded from={session}>{#snippet children()}{/snippet}</Loaded>
    {/if}
  </main>
</div>
<div class="toast" role="status">
  {#if toast}<div class="notice ok"><Status tone="ok" text={toast} /></div>{/if}
</div>
{#if app.isSearching}<Search pages={pages.map(({ name }) => name)} />{/if}
{#each app.action ? [app.action] : [] as action (action)}<Confirmation {action} />{/each}
{#if app.needsLogin}<Login />{/if}

<style>
  .shell {
    display: grid;
    grid-template-columns: 208px minmax(0, 1fr);
  }
  header {
    position: sticky;
    top: 0;
    display: flex;
    flex-direction: column;
    gap: var(--s4);
    height: 100vh;
    padding: var(--s5) var(--s3) var(--s3);
    border-right: 1px solid var(--line);
    background: var(--card);
    overflow-y: auto;
  }
  .brand {
    min-height: 32px;
    padding: 0 var(--s1);
    color: inherit;
    font-size: 1rem;
    font-weight: 600;
    text-decoration: none;
  }
  .search {
    padding: 0 var(--s2);
    font-weight: 400;
    text-align: left;
  }
  nav {
    flex: 1;
  }
  nav a {
    gap: var(--s2);
    min-height: 34px;
  }
  .account {
    flex-wrap: nowrap;
    gap: 0;
    padding-left: var(--s2);
  }
  .account .tag {
    flex: none;
  }
  main {
    width: 100%;
    max-width: 1440px;
    outline: 0;
    margin: 0 auto;
    padding: var(--s5);
  }
  .stale {
    position: sticky;
    top: 0;
    z-index: 1;
  }
  .toast {
    position: fixed;
    right: var(--s4);
    bottom: var(--s4);
    pointer-events: none;
  }
  @media (max-width: 860px) {
    .shell {
      display: block;
    }
    header {
      position: static;
      flex-flow: row wrap;
      gap: var(--s2);
      height: auto;
      padding: var(--s2) var(--s3);
      border-right: 0;
      border-bottom: 1px solid var(--line);
    }
    .brand {
      flex: 1 0 auto;
    }
    nav {
      display: flex;
      flex: 100%;
      flex-wrap: wrap;
      order: 1;
    }
    nav a {
      width: auto;
      padding: 0 6px;
      font-size: var(--small);
    }
    kbd,
    .account .grow,
    nav :global(svg) {
      display: none;
    }
    main {
      padding: var(--s4) var(--s3);
    }
  }
</style>
