<!-- @component Shows a text, or edits it if `onchange` is given. -->
<script lang="ts">
  import type { create } from '../lib/editor'
  import type { Fault } from '../lib/faults'
  import type { Language } from '../lib/value'

  type Props = {
    label: string
    text: string
    language: Language
    faults?: Fault[]
    hasFocus?: boolean
    onchange?: (text: string) => void
  }
  const props: Props = $props()
  // Only a change of these values replaces the editor, which loses its cursor.
  const { label, language, hasFocus } = $derived(props)
  const isEditable = $derived(!!props.onchange)
  let editor = $state.raw<ReturnType<typeof create>>()

  const mount = (make: typeof create) => (host: HTMLElement) => {
    const made = (editor = make(host, label, language, isEditable ? (text) => props.onchange?.(text) : undefined))
    if (hasFocus) made.focus()
    return made.destroy
  }
  $effect(() => editor?.show(props.text))
  $effect(() => editor?.mark(props.faults ?? []))
</script>

{#await import('../lib/editor')}
  <div aria-busy="true"></div>
{:then { create }}
  <div {@attach mount(create)}></div>
{:catch}
  <p class="pad" role="alert">The editor could not be loaded. Reload the page.</p>
{/await}

<style>
  div {
    min-height: 96px;
    border-left: 2px solid transparent;
  }
  div:focus-within {
    border-color: var(--accent);
  }
</style>
