<!-- @component Problems, each with its subject, start, cause and next step. Dismissed ones are folded away. -->
<script lang="ts">
  import type { Problem } from '../lib/api'
  import { call, confirm, link, mayWrite } from '../lib/app.svelte'
  import { environment, linkInto } from '../lib/environment'
  import { count, number, sh, toKey } from '../lib/format'
  import { eventsBefore, nameOf, pageOf, prefixOf, selectorOf, titleOf, toneOf } from '../lib/subjects'
  import Command from './Command.svelte'
  import Status from './Status.svelte'
  import Time from './Time.svelte'

  type Props = {
    problems: Problem[]
    /** The number of problems that the backend has left out. */
    omitted?: number
    /** Whether the list is whole and current, and the cluster is up. Only then may it say that nothing is open. */
    isConclusive?: boolean
  }
  const { problems, omitted = 0, isConclusive = false }: Props = $props()
  const PORTION = 20
  let shown = $state(PORTION)
  const open = $derived(problems.filter(({ is_dismissed }) => !is_dismissed))
  const dismissed = $derived(problems.filter(({ is_dismissed }) => is_dismissed))

  // Only the pages of an environment change it.
  const mayDismiss = ({ subject, environment: own = '' }: Problem) =>
    subject.kind !== 'store' && own === environment() && mayWrite(toKey(`.folkmoot/recipes/${prefixOf(subject)}`))

  function toggle(problem: Problem) {
    const { kind, severity, subject, revision, is_dismissed } = problem
    const action = is_dismissed ? 'restore' : 'dismiss'
    const button = is_dismissed ? 'Restore' : 'Dismiss'
    confirm({
      title: `${button} “${titleOf(problem)}” of ${nameOf(subject)}`,
      text: is_dismissed
        ? 'The problem counts again, also in the metric of the members.'
        : 'The problem no longer counts, for any user and in the metric of the members. A new occurrence appears again.',
      button,
      command: () => sh`folkmoot problems ${action} ${selectorOf(subject)} ${kind}`,
      run: () => call('problems/change', { action, kind, severity, subject, revision }),
      done: is_dismissed ? 'Restored' : 'Dismissed',
    })
  }
</script>

{#snippet entries(list: Problem[])}
  {#each list.slice(0, shown) as problem}
    {const { subject, is_dismissed, remedy, effects = [] } = $derived(problem)}
    {const own = $derived(problem.environment)}
    {const there = (page: string) => (own ? linkInto(own, page) : page)}
    <li>
      <div class="row">
        {#if own && subject.kind === 'store'}
          <a class="subject" href={there(link('overview'))}>Environment {own}</a>
        {:else}
          <a class="subject" href={there(pageOf(subject))}>{nameOf(subject) || 'Cluster'}</a>
          {#if own && own !== environment()}<span class="tag accent" title="Environment {own}">{own}</span>{/if}
        {/if}
        <Status tone={toneOf(problem)} text={titleOf(problem)} />
        <span class="grow muted small">
          {#if problem.since_ms}began <Time ms={problem.since_ms} withClock />{:else}start not recorded{/if}
        </span>
        {#if problem.instance}
          <a class="small action" href={there(link('instance', { id: problem.instance }))}>
            Instance {problem.instance}
          </a>
        {/if}
        <a class="small action" href={there(eventsBefore(problem))}>Events</a>
        {#if mayDismiss(problem)}
          <button class="small" onclick={() => toggle(problem)}>{is_dismissed ? 'Restore' : 'Dismiss'}</button>
        {/if}
      </div>
      <p>{problem.cause}</p>
      {#if effects.length}
        <div class="row small">
          <span class="muted">Affected:</span>
          {#each effects.slice(0, PORTION) as effect}
            <span>
              <a href={there(pageOf(effect.subject))}>{nameOf(effect.subject)}</a>
              <span class="tag">{titleOf(effect)}</span>
            </span>
          {/each}
          {#if effects.length > PORTION}and {number(effects.length - PORTION)} more{/if}
        </div>
      {/if}
      <div class="step">
        <p class="muted small">{problem.next_step}</p>
        {#if problem.command}<Command text={problem.command} />{/if}
      </div>
      {#if remedy}
        {#key remedy.condition}
          <details>
            <summary class="muted">{remedy.condition}</summary>
            <Command text={remedy.command} />
          </details>
        {/key}
      {/if}
    </li>
  {/each}
  {#if list.length > shown}
    <li>
      <div class="row small">
        <span class="grow">{number(shown)} of {number(list.length)}</span>
        <button class="small" onclick={() => (shown *= 2)}>Show more</button>
      </div>
    </li>
  {/if}
{/snippet}

{#if problems.length}
  {const calm = $derived(isConclusive ? 'No open problem' : 'Dismissed problems')}
  <section class="card" aria-label="Problems">
    <header><h2>{open.length ? count(open.length, 'problem') : calm}</h2></header>
    <ul>{@render entries(open)}</ul>
    {#if dismissed.length}
      <details class="dismissed">
        <summary class="muted">{number(dismissed.length)} dismissed</summary>
        <ul>{@render entries(dismissed)}</ul>
      </details>
    {/if}
    {#if omitted}<footer>{number(omitted)} more are not shown. <code>folkmoot problems</code> lists them.</footer>{/if}
  </section>
{/if}

<style>
  li {
    display: grid;
    grid-template-columns: minmax(0, 1fr);
    gap: var(--s1);
    padding: var(--s3) var(--s4);
    overflow-wrap: anywhere;
  }
  li + li,
  .dismissed li,
  ul:has(li) + .dismissed {
    border-top: 1px solid var(--line);
  }
  .subject {
    font-weight: 600;
  }
  .action {
    padding: var(--s1);
  }
  .step {
    display: grid;
    grid-template-columns: repeat(auto-fit, minmax(min(380px, 100%), 1fr));
    gap: var(--s1) var(--s4);
    align-items: center;
  }
  .dismissed > summary {
    padding: var(--s2) var(--s4);
    outline-offset: -2px;
    cursor: pointer;
  }
</style>
