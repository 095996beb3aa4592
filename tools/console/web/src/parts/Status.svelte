<!-- @component A state as a shape, a colour and a word. -->
<script lang="ts">
  import ok from '@lucide/svelte/icons/circle-check'
  import idle from '@lucide/svelte/icons/circle-dashed'
  import bad from '@lucide/svelte/icons/octagon-x'
  import warn from '@lucide/svelte/icons/triangle-alert'
  import type { Tone } from '../lib/format'

  const { tone, text }: { tone: Tone; text: string } = $props()
  const Icon = $derived({ ok, warn, bad, idle }[tone])
</script>

<span class={tone}><Icon /><span class="grow">{text}</span></span>

<style>
  span:not(.grow) {
    display: inline-flex;
    gap: 6px;
    max-width: 100%;
    vertical-align: top;
  }
  span :global(svg) {
    height: 1lh;
    color: var(--tone);
  }
</style>
