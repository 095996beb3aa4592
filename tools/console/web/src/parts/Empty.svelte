<!-- @component Stands in for a list without entries, and shows how to fill it. -->
<script lang="ts">
  import Command from './Command.svelte'

  const { title, text, commands = [] }: { title: string; text: string; commands?: string[] } = $props()
</script>

<section class="card">
  <div class="stack">
    <div>
      <h2>{title}</h2>
      <p class="muted">{text}</p>
    </div>
    {#each commands as text}<Command {text} />{/each}
  </div>
</section>

<style>
  .stack {
    max-width: 680px;
    margin: auto;
    padding: calc(2 * var(--s5)) var(--s4);
    text-align: center;
  }
</style>
