<!-- @component A stored value, in the view that the user chooses. -->
<script lang="ts">
  import type { Snippet } from 'svelte'
  import { spawn } from '../../lib/live.svelte'
  import { fromBase64, languageOf, render, type View, viewsOf } from '../../lib/value'
  import Editor from '../../parts/Editor.svelte'

  const props: { key: string; value: string; children: Snippet } = $props()
  // An equal value from a newer response is not decoded again.
  const value = $derived(props.value)
  const bytes = $derived(fromBase64(value))
  const views = $derived(viewsOf(props.key, bytes))
  let chosen = $state<View>()
  const view = $derived(views.find((view) => view === chosen) ?? views[0])
  let text = $state('')

  $effect(() => {
    const rendering = render(bytes, view)
    return spawn(async (signal) => {
      const rendered = await rendering
      if (!signal.aborted) text = rendered
    })
  })
</script>

<Editor label="Value" {text} language={languageOf(view)} />
<footer class="row small">
  <span class="grow">{@render props.children()}</span>
  <span role="group" aria-label="View">
    {#each views as name}<button class="quiet" aria-pressed={name === view} onclick={() => (chosen = name)}>
        {name}
      </button>{/each}
  </span>
</footer>
