<!-- @component A command or code to copy. -->
<script lang="ts">
  import Check from '@lucide/svelte/icons/check'
  import Copy from '@lucide/svelte/icons/copy'
  import { inEnvironment } from '../lib/app.svelte'

  const props: { text: string } = $props()
  const text = $derived(inEnvironment(props.text))
  let element = $state<HTMLElement>()
  let copied = $state('')

  async function copy() {
    // Plain HTTP has no clipboard. The selection lets the user copy.
    if (!navigator.clipboard) return getSelection()?.selectAllChildren(element!)
    await navigator.clipboard.writeText(text)
    copied = text
  }
</script>

{#if !text.includes('\0')}<div>
    <pre class="grow" bind:this={element}>{text}</pre>
    <button type="button" class="quiet" aria-label="Copy" onclick={copy}>
      {#if copied === text}<Check />{:else}<Copy />{/if}
    </button>
  </div>{/if}

<style>
  div {
    display: flex;
    align-items: start;
    padding: var(--s1) var(--s1) var(--s1) var(--s3);
    border-radius: 6px;
    background: var(--inset);
  }
  pre {
    padding: var(--s1) 0;
    text-align: left;
    white-space: pre-wrap;
  }
</style>
