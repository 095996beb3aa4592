<!-- @component Shares of a whole, by tone. The text beside it must say the same. -->
<script lang="ts">
  const { total, parts }: { total: number; parts: Record<string, number> } = $props()
</script>

<div aria-hidden="true">
  {#each Object.entries(parts).filter(([, value]) => value > 0) as [tone, value]}<span
      class={tone}
      style:width="{(100 * value) / total}%"
    ></span>{/each}
</div>

<style>
  div {
    display: inline-flex;
    gap: 1px;
    width: 72px;
    height: 6px;
    margin-right: var(--s2);
    border-radius: 3px;
    background: var(--line);
    overflow: hidden;
    vertical-align: 2px;
  }
  span {
    min-width: 3px;
    background: var(--tone);
  }
</style>
