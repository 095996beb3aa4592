<!-- @component Each setting that the readers' models declare, with what is published and what they run. -->
<script lang="ts">
  import type { Snippet } from 'svelte'
  import type { Configuration, Setting } from '../../lib/api'
  import { call, confirm, type Field, link, param } from '../../lib/app.svelte'
  import { count, matches, sh } from '../../lib/format'
  import { Live, type Trigger } from '../../lib/live.svelte'
  import Loaded from '../../parts/Loaded.svelte'
  import Table from '../../parts/Table.svelte'
  import { audience, audienceOptions, releaseForm } from './audience'

  type Props = {
    namespace: string
    config: Configuration
    reveal: boolean
    mayPublish: boolean
    trigger: Trigger
    /** Whether it's a part of a service's page, which has a filter of its own. */
    isSummary?: boolean
    /** Goes into the header. */
    children?: Snippet
  }
  const { namespace, config, reveal, mayPublish, trigger, isSummary = false, children: extra }: Props = $props()
  // svelte-ignore state_referenced_locally (the trigger never changes)
  const live = new Live('config/settings', () => ({ namespace, reveal }), trigger, { isHeavy: true })
  const filter = $derived(param(isSummary ? 'setting' : 'filter'))

  const SUMMARY_ROWS = 10
  let showsAll = $state(false)
  /** Only a model or a schema says which values are secret, and a model ends with its readers. */
  const isHidden = ({ type }: Setting) => isSummary && !showsAll && !type

  type Form = { message: string; readers: string }

  /** Whether one field can show and replace the whole value. The console cannot encrypt a secret. */
  const isEditable = ({ kind, item, is_secret, is_in_profile, published }: Setting) =>
    !is_in_profile &&
    (kind !== 'document' || (item !== null && !is_secret)) &&
    !(is_secret && config.has_recipients) &&
    !/[\r\n]/.test(published ?? '')

  function control({ kind, type, choices, published, default: initial, is_secret }: Setting): Field {
    const label = type ? `Value (${type})` : 'Value'
    if (is_secret) return { label, isPassword: true }

    const value = published ?? initial ?? ''
    if (kind === 'boolean' || kind === 'choice') {
      const options = kind === 'boolean' ? ['true', 'false'] : choices
      return { label: 'Value', options, value: options.includes(value) ? value : undefined }
    }
    if (kind === 'integer' || kind === 'number') return { label, value, step: kind === 'integer' ? '1' : 'any' }
    return kind === 'document' ? { label: `${label}, as JSON`, value } : { label, value, isOptional: true }
  }

  function options({ item }: Setting, { message, readers }: Form) {
    return (item ? '' : ' --kind path') + (message && sh` -m ${message}`) + audienceOptions(readers)
  }

  /** Returns a function that publishes the setting's new text, unless the namespace changes from now on. */
  function publisher({ name, item }: Setting) {
    const request = { namespace, based_on: config.revision }
    return (text: string | null, { message, readers }: Form, force: boolean) => {
      const change = item ? { items: { [item]: text } } : { items: {}, value: { path: name, profile: null, text } }
      return call('config/publish', { ...request, ...change, message, force, ...audience(readers) })
    }
  }

  function edit(row: Setting) {
    const publish = publisher(row)
    const { text, fields } = releaseForm(config)
    confirm({
      title: `Change ${row.name}`,
      text: text ?? row.description,
      fields: { value: control(row), ...fields },
      button: 'Publish',
      canForce: true,
      command: (form) =>
        sh`folkmoot config set ${namespace} ${row.item ?? row.name}` +
        (row.is_secret ? ' --file -' : sh` ${form.value}`) +
        options(row, form),
      run: (form, force) => publish(form.value, form, force),
      done: 'Published',
    })
  }

  function reset(row: Setting) {
    const publish = publisher(row)
    const { text, fields } = releaseForm(config)
    const verb = row.type ? 'Reset' : 'Delete'
    confirm({
      title: `${verb} ${row.name}`,
      text: text ?? (row.type ? 'The published value is deleted, so readers use their default.' : undefined),
      fields,
      button: verb,
      canForce: true,
      command: (form) => sh`folkmoot config delete ${namespace} ${row.item ?? row.name}` + options(row, form),
      run: (form, force) => publish(null, form, force),
      done: 'Published',
    })
  }
</script>

{#snippet shown(text: string | null, row: Setting)}
  {#if text === null}<span class="muted">–</span>{:else if isHidden(row)}<span class="muted">hidden</span>{:else}<code>
      {text.slice(0, 300) || '""'}
    </code>{/if}
{/snippet}

<Loaded from={live}>
  {#snippet children({ settings, has_model, is_partial })}
    <section class="card">
      <header>
        <h2>Settings</h2>
        {@render extra?.()}
        {#if settings.some(isHidden)}<button type="button" class="small" onclick={() => (showsAll = true)}>
            Show values
          </button>{/if}
        {#if !isSummary || settings.length > SUMMARY_ROWS}
          <input type="search" aria-label="Filter" placeholder="Filter" bind:value={filter.value} />
        {/if}
      </header>
      <Table
        label="Settings"
        titles={['Name', 'Type', 'Default', 'Published', 'Running', 'Actions']}
        rows={settings.filter((row) => matches(filter.value, row.name, row.description, row.published ?? ''))}
        id={({ name, profiles }) => `${name} ${profiles}`}
        portion={isSummary ? SUMMARY_ROWS : undefined}
        empty={settings.length ? undefined : 'No settings yet.'}
      >
        {#snippet cells(row)}
          <td class="wrap">
            <span class="mono name">{row.name}</span>
            {#if row.profiles}<span class="tag">{row.profiles.join(', ') || 'no profile'}</span>{/if}
            {#if row.description}<p class="muted small">{row.description}</p>{/if}
          </td>
          <td class="wrap">
            {#if row.type}{row.type}{:else if has_model}<span class="tag warn">in no model</span>{:else}–{/if}
          </td>
          <td class="wrap">
            {#if row.is_required}<span class="muted">required</span>{:else}{@render shown(row.default, row)}{/if}
          </td>
          <td class="wrap">
            {@render shown(row.published, row)}
            {#if row.is_rejected}<span class="tag bad">rejected</span>{/if}
            {#if row.is_inherited}<span class="tag">inherited</span>{/if}
          </td>
          <td class="wrap">
            {#each row.running as { value, readers, is_outdated }}
              <p>
                {#if value === null}<span class="muted">default</span>{:else}{@render shown(value, row)}{/if}
                {#if row.running.length > 1}<span class="muted small">on {count(readers, 'reader')}</span>{/if}
                {#if is_outdated}<span class="tag warn">earlier value</span>{/if}
              </p>
            {:else}
              <span class="muted">–</span>
            {/each}
          </td>
          <td class="end">
            {#if isHidden(row)}
              <!-- The form would show the value. -->
            {:else if mayPublish && isEditable(row)}
              <button type="button" onclick={() => edit(row)}>Edit</button>
              {#if row.published !== null && !row.is_inherited && !row.is_required}
                <button type="button" onclick={() => reset(row)}>{row.type ? 'Reset' : 'Delete'}</button>
              {/if}
            {:else if row.is_in_profile || (row.published !== null && !row.is_inherited)}
              <a href={link('configuration', { namespace, tab: 'values', filter: row.name })}>Show where it’s stored</a>
            {/if}
          </td>
        {/snippet}
      </Table>
      {#if is_partial}
        <footer>Some settings or readers are left out. The configuration’s other tabs show all.</footer>
      {:else if !has_model}
        <footer class="small">Only published settings are listed, because no running reader declares others.</footer>
      {/if}
    </section>
  {/snippet}
</Loaded>

<style>
  .name {
    overflow-wrap: normal;
  }
</style>
