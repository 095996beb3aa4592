<script lang="ts">
  import type { Run } from '../../lib/api'
  import { capital } from '../../lib/format'
  import Status from '../../parts/Status.svelte'

  const { run }: { run: Run } = $props()
  const tones = { running: 'idle', succeeded: 'ok', failed: 'bad', interrupted: 'warn' } as const
</script>

<Status tone={tones[run.state]} text={capital(run.state)} />
