<!-- @component The first three cells of a member's row. -->
<script lang="ts">
  import type { Member } from '../lib/api'
  import { link } from '../lib/app.svelte'
  import { capital } from '../lib/format'
  import Status from './Status.svelte'

  const { member, leader }: { member: Member; leader?: Member } = $props()
  const tones = { up: 'ok', down: 'bad', unknown: 'idle' } as const
</script>

<td><a href={link('cluster')}>{member.name || member.id}</a> <span class="muted small">{member.zone}</span></td>
<td title={member.reason}>
  {#if member.name}<Status tone={tones[member.state]} text={capital(member.state)} />{:else}<Status
      tone="idle"
      text="Not started"
    />{/if}
</td>
<td>
  {#if member === leader}<span class="tag accent">Leader</span>{:else}<span class="tag">
      {member.role === 'voter' ? 'Follower' : capital(member.role)}
    </span>{/if}
</td>
