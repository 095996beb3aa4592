<!-- @component All values of a namespace in one table, whichever item holds them. An edit changes one value in place. -->
<script lang="ts">
  import type { Configuration, ConfigurationValue } from '../../lib/api'
  import { call, confirm, here, param } from '../../lib/app.svelte'
  import { matches, sh } from '../../lib/format'
  import { Live, type Trigger } from '../../lib/live.svelte'
  import Loaded from '../../parts/Loaded.svelte'
  import Table from '../../parts/Table.svelte'
  import { audience, audienceOptions, releaseForm } from './audience'

  const {
    namespace,
    config,
    reveal,
    mayPublish,
    trigger,
  }: { namespace: string; config: Configuration; reveal: boolean; mayPublish: boolean; trigger: Trigger } = $props()
  // svelte-ignore state_referenced_locally (the trigger never changes)
  const live = new Live('config/values', () => ({ namespace, reveal }), trigger, { isHeavy: true })
  const filter = param('filter')

  type Form = { message: string; readers: string }

  function options({ item, name, profile }: ConfigurationValue, { message, readers }: Form) {
    const kind = name === item ? '' : ' --kind path'
    const choice = profile === null ? kind : sh` --profile ${profile}`
    return choice + (message && sh` -m ${message}`) + audienceOptions(readers)
  }

  /** Returns a function that publishes the row's new text, unless the namespace changes from now on. */
  function publisher({ item, name, profile }: ConfigurationValue) {
    const request = { namespace, items: {}, based_on: config.revision }
    return (text: string | null, { message, readers }: Form, force: boolean) =>
      call('config/publish', {
        ...request,
        value: { item, path: name, profile, text },
        message,
        force,
        ...audience(readers),
      })
  }

  function edit(row: ConfigurationValue) {
    const publish = publisher(row)
    const { text, fields } = releaseForm(config)
    confirm({
      title: `Change ${row.name}`,
      text: text ?? `The rest of ${row.item} stays as it is.`,
      fields: { value: { label: 'Value', value: row.text, isOptional: true }, ...fields },
      button: 'Publish',
      command: (form) => sh`folkmoot config set ${namespace} ${row.name} ${form.value}` + options(row, form),
      canForce: true,
      run: (form, force) => publish(form.value, form, force),
      done: 'Published',
    })
  }

  function remove(row: ConfigurationValue) {
    const publish = publisher(row)
    confirm({
      title: `Delete ${row.name}`,
      ...releaseForm(config),
      button: 'Delete',
      isDangerous: true,
      command: (form) => sh`folkmoot config delete ${namespace} ${row.name}` + options(row, form),
      canForce: true,
      run: (form, force) => publish(null, form, force),
      done: 'Deleted',
    })
  }
</script>

<Loaded from={live}>
  {#snippet children({ values, is_partial })}
    <section class="card">
      <header>
        <h2>All values</h2>
        <input type="search" aria-label="Filter" placeholder="Filter" bind:value={filter.value} />
      </header>
      <Table
        label="Values"
        titles={['Name', 'Published', 'Item', 'Actions']}
        rows={values.filter(({ name, text, item }) => matches(filter.value, name, text, item))}
        id={({ name, item, document, is_staged }) => `${item} ${document} ${is_staged} ${name}`}
        empty={values.length ? undefined : 'No values yet.'}
      >
        {#snippet cells(row)}
          {const { name, text, item, document, is_staged } = $derived(row)}
          <td class="mono wrap">{name}</td>
          <td class="wrap">
            <code>{text}</code>
            {#if is_staged}<span class="tag accent">staged</span>{/if}
            {#if row.is_removed}<span class="tag bad">removal staged</span>{/if}
          </td>
          <td>
            <a href={here({ tab: 'items', item, filter: null })}>{item}</a>
            {#if document > 1}<span class="muted small">document {document}</span>{/if}
          </td>
          <td class="end">
            {#if mayPublish && row.is_editable}
              <button onclick={() => edit(row)}>Edit</button>
              <button onclick={() => remove(row)}>Delete</button>
            {/if}
          </td>
        {/snippet}
      </Table>
      {#if is_partial}<footer>The namespace has more values. Its items show all.</footer>{/if}
    </section>
  {/snippet}
</Loaded>
