<!-- @component A modal dialog. Without `onclose`, the user cannot dismiss it. -->
<script lang="ts">
  import type { Snippet } from 'svelte'

  const { label, width, onclose, children }: { label: string; width: number; onclose?: () => void; children: Snippet } =
    $props()

  function open(dialog: HTMLDialogElement) {
    const opener = document.activeElement
    dialog.showModal()
    dialog.querySelector<HTMLElement>('[data-focus]')?.focus()
    return () =>
      (opener instanceof HTMLElement && opener.isConnected ? opener : document.querySelector('main'))?.focus({
        preventScroll: true,
      })
  }
</script>

<dialog
  aria-label={label}
  style:width="{width}px"
  {@attach open}
  onclose={onclose ?? (({ currentTarget }) => currentTarget.showModal())}
>
  {@render children()}
</dialog>

<style>
  dialog {
    max-width: calc(100vw - var(--s5));
    max-height: 84vh;
    margin-top: 10vh;
    padding: 0;
    border: 1px solid var(--line);
    border-radius: var(--s3);
    background: var(--card);
    color: inherit;
    box-shadow: 0 16px 48px #0004;
  }
  dialog::backdrop {
    background: #0b0d1280;
  }
  dialog :global(form) {
    padding: var(--s5);
  }
  dialog :global(h2) {
    font-size: 1rem;
  }
</style>
