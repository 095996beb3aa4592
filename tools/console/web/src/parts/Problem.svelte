<!-- @component Explains a failed call. -->
<script lang="ts">
  import type { Failure } from '../lib/api'
  import { capital } from '../lib/format'
  import Status from './Status.svelte'

  const { error, isStale = false }: { error?: Failure; isStale?: boolean } = $props()
  const silent = 'The cluster does not respond. It may have lost its quorum; the overview shows its members.'
  const titles: Record<string, string> = {
    UNREACHABLE: 'The console’s server is unreachable. Each member serves a console of its own.',
    UNAVAILABLE: silent,
    DEADLINE_EXCEEDED: silent,
    AMBIGUOUS: silent,
    PERMISSION_DENIED: 'You lack the permission for this.',
  }
  /** The store gives these the code of an outage. */
  const refusals = [
    [/for learner$/, 'This member is a learner. Open the console of a voter.'],
    [/unhealthy cluster/i, 'The change was refused, because it could cost the quorum. Nothing has changed.'],
  ] as const
</script>

{#if error}
  {const message = $derived(capital(error.message.replace(/(etcdserver|^folkmoot): /, '').slice(0, 2000)))}
  <div class="notice bad" role="alert">
    <Status
      tone="bad"
      text={refusals.find(([pattern]) => pattern.test(message))?.[1] ?? titles[error.code] ?? message}
    />
    <p class="muted small">
      {#if titles[error.code]}{message}.{/if}
      {#if error.maybeApplied}The change may have taken effect; check before you repeat it.{/if}
      {#if isStale}The page shows the last known state.{/if}
    </p>
  </div>
{/if}

<style>
  p {
    margin-left: 22px;
  }
</style>
