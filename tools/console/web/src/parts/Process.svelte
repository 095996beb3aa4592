<!-- @component A process, stored as `instance:pid`, with a link to its instance. -->
<script lang="ts">
  import { link } from '../lib/app.svelte'

  const { text }: { text: string } = $props()
  const id = $derived(text.match(/^(\S+):\d+$/)?.[1])
</script>

{#if id}<a href={link('instance', { id })}>{text}</a>{:else}{text}{/if}
