<!-- @component The one way to a change: its effect, its fields, its command, and its error. A failure keeps the form. -->
<script lang="ts">
  import { untrack } from 'svelte'
  import { Failure } from '../lib/api'
  import { type Action, app } from '../lib/app.svelte'
  import { environment } from '../lib/environment'
  import Command from './Command.svelte'
  import Dialog from './Dialog.svelte'
  import Diff from './Diff.svelte'
  import Problem from './Problem.svelte'

  const props: { action: Action } = $props()
  const action = untrack(() => props.action)
  const fields = Object.entries(action.fields ?? {})
  const values = $state(
    Object.fromEntries(fields.map(([name, field]) => [name, field.value ?? field.options?.[0] ?? ''])),
  )
  let error = $state.raw<Failure>()
  let isRunning = $state(false)
  /** The form at the last attempt. Only what has been checked may be forced. */
  let attempted = $state('')
  const mayForce = $derived(action.canForce && error?.code === 'REJECTED' && attempted === JSON.stringify(values))

  const ownPlace = environment() ? `In environment ${environment()}` : 'Outside environments'
  const place = action.isClusterWide ? 'For the whole cluster' : ownPlace

  function onclose() {
    if (app.action === action) app.action = undefined
  }

  async function onsubmit(event: Event, force = false) {
    event.preventDefault()
    attempted = JSON.stringify(values)
    isRunning = true
    error = undefined
    try {
      await action.run(values, force)
      onclose()
      app.completed = { message: action.done ?? '' }
    } catch (thrown) {
      const { code, message, maybeApplied } = Failure.of(thrown)
      error = new Failure(
        code,
        code === 'AUTH_FAILED' ? 'Your login had expired. Try again.' : message,
        maybeApplied || code === 'UNREACHABLE',
      )
    }
    isRunning = false
  }
</script>

<Dialog label={action.title} width={action.changes ? 760 : 560} onclose={isRunning ? undefined : onclose}>
  <form class="stack" {onsubmit}>
    <div>
      <h2 class="clip">{action.title}</h2>
      {#if app.hasEnvironments}<p class="place">{place}</p>{/if}
      {#if action.text}<p class="muted">{action.text}</p>{/if}
    </div>
    {#await action.changes then changes}
      {#each changes ?? [] as change}<Diff {...change} />{/each}
    {:catch thrown}
      <Problem error={Failure.of(thrown)} />
    {/await}
    {#each fields as [name, field]}
      <label>
        {field.label}
        {#if field.options}
          <select data-focus required bind:value={values[name]}>
            {#each field.options as option}<option value={option}>{option}</option>{/each}
          </select>
        {:else if field.step}
          <!-- A binding would round the text to a number. -->
          <input
            data-focus
            required
            type="number"
            step={field.step}
            value={field.value}
            oninput={({ currentTarget }) => (values[name] = currentTarget.value)}
          />
        {:else}
          <input
            data-focus
            type={field.isPassword ? 'password' : 'text'}
            autocomplete={field.isPassword ? 'new-password' : 'off'}
            spellcheck="false"
            required={!field.isOptional}
            placeholder={field.placeholder}
            bind:value={values[name]}
          />
        {/if}
      </label>
    {/each}
    {#if action.command}<Command text={action.command(values)} />{/if}
    <Problem {error} />
    <div class="row">
      {#if mayForce}
        <button type="button" onclick={(event) => onsubmit(event, true)}>{action.button} anyway</button>
      {/if}
      <span class="grow"></span>
      <button type="button" data-focus={action.isDangerous || undefined} disabled={isRunning} onclick={onclose}>
        Cancel
      </button>
      <button class={['primary', { bad: action.isDangerous }]} data-focus disabled={isRunning}>{action.button}</button>
    </div>
  </form>
</Dialog>

<style>
  .place {
    color: var(--accent);
    font-weight: 600;
    overflow-wrap: anywhere;
  }
</style>
