<script lang="ts">
  import X from '@lucide/svelte/icons/x'
  import type { Permission } from '../lib/api'
  import { app, param } from '../lib/app.svelte'
  import { environment, keyPrefix } from '../lib/environment'
  import { age, duration } from '../lib/format'
  import { every, Live } from '../lib/live.svelte'
  import Command from '../parts/Command.svelte'
  import Loaded from '../parts/Loaded.svelte'
  import Problem from '../parts/Problem.svelte'
  import Status from '../parts/Status.svelte'
  import Table from '../parts/Table.svelte'
  import Time from '../parts/Time.svelte'
  import * as actions from './access/actions'

  const trigger = every(800)
  const list = new Live(
    'access/list',
    () => ({ only: app.session?.is_root ? null : (app.session?.user ?? null) }),
    trigger,
  )
  const [chosen, key] = [param('user'), param('key')]
  const user = $derived(chosen.value || (list.data?.users[0]?.name ?? ''))
  const verdict = new Live(
    'access/explain',
    () => (user && key.value ? { user, key: keyPrefix() + key.value } : null),
    trigger,
  )

  const describe = ({ access, kind, key, end }: Permission) =>
    `${access} ${{ all: 'all keys', key, prefix: `${key}*`, from: `from ${key}`, range: `${key} to before ${end}` }[kind]}`
</script>

{#snippet grant(text: string, revoke?: () => void)}
  <span class="grant small">
    <span class="clip">{text}</span>{#if app.mayAdminister && revoke}<button
        class="quiet"
        aria-label="Revoke {text}"
        title="Revoke"
        onclick={revoke}
      >
        <X />
      </button>{/if}
  </span>
{/snippet}

<h1>Access</h1>
{#if !app.session?.user}
  <div class="notice warn stack">
    <Status
      tone="warn"
      text="Authentication is disabled, so every client may do everything. Users and roles apply once you enable it."
    />
    <Command text="folkmoot user add root && folkmoot auth enable" />
  </div>
{:else if app.session.is_root === false}
  <p class="muted">You see your own roles. The other users need the role root.</p>
{/if}
<Loaded from={list}>
  {#snippet children({ users, roles, tokens })}
    {#if users.length}
      <section class="card">
        <header><h2>May this user read or write this key{environment() && ` in ${environment()}`}?</h2></header>
        <div class="stack pad">
          <div class="row">
            <select aria-label="User" bind:value={() => user, (name) => (chosen.value = name)}>
              {#each users as { name } (name)}<option value={name}>{name}</option>{/each}
            </select>
            <input
              class="grow mono"
              aria-label="Key"
              placeholder="config/shop/items/rps"
              spellcheck="false"
              bind:value={key.value}
            />
          </div>
          <Problem error={verdict.error} />
          {#if key.value}
            <div class="verdict" role="status">
              {#each verdict.data ? ['read', 'write'] : [] as access}
                {const reason = $derived(verdict.data?.find(({ permission }) => permission.access.includes(access)))}
                <p>
                  <Status
                    tone={reason ? 'ok' : 'bad'}
                    text={reason
                      ? `May ${access}: the role ${reason.role} has ${describe(reason.permission)}`
                      : `May not ${access}: no role of ${user} permits it`}
                  />
                </p>
              {/each}
            </div>
          {/if}
        </div>
      </section>
    {/if}
    <section class="card">
      <header>
        <h2>Users</h2>
        {#if app.mayAdminister}<button class="small" onclick={actions.addUser}>Add user</button>{/if}
      </header>
      <Table
        label="Users"
        titles={['Name', 'Roles', 'Actions']}
        rows={users}
        id={({ name }) => name}
        empty="No users yet."
      >
        {#snippet cells({ name, roles: own })}
          <td class="name"><strong>{name}</strong></td>
          <td class="wrap">
            {#each own as role (role)}{@render grant(role, () => actions.revokeRole(name, role))}{:else}–{/each}
          </td>
          <td class="end">
            {#if app.mayAdminister}
              <button
                onclick={() =>
                  actions.grantRole(
                    name,
                    roles.map((role) => role.name),
                  )}
              >
                Grant role
              </button>
              <button onclick={() => actions.setPassword(name)}>Set password</button>
              <button class="bad" onclick={() => actions.remove('user', name)}>Delete</button>
            {/if}
          </td>
        {/snippet}
      </Table>
    </section>
    {#if tokens.length || (app.mayAdminister && app.session?.user)}
      <section class="card">
        <header>
          <h2>API tokens</h2>
          {#if app.mayAdminister}
            <button class="small" onclick={() => actions.createToken(roles.map((role) => role.name))}>
              Create token
            </button>
          {/if}
        </header>
        <Table
          label="API tokens"
          titles={['Name', 'Expiry', 'Last used', 'Created by', 'Actions']}
          rows={tokens}
          id={({ name }) => name}
          empty="No API tokens."
        >
          {#snippet cells({ name, created_by, warns_ms, expires_ms, last_used_ms })}
            <td class="name"><strong>{name}</strong></td>
            <td title={new Date(expires_ms).toLocaleString()}>
              {#if expires_ms <= app.now}
                <Status tone="bad" text="Expired {age(app.now - expires_ms)}" />
              {:else}
                <Status tone={warns_ms <= app.now ? 'warn' : 'ok'} text="Expires in {duration(expires_ms - app.now)}" />
              {/if}
            </td>
            <td><Time ms={last_used_ms} /></td>
            <td>{created_by || '–'}</td>
            <td class="end">
              {#if app.mayAdminister}<button class="bad" onclick={() => actions.revokeToken(name)}>Revoke</button>{/if}
            </td>
          {/snippet}
        </Table>
      </section>
    {/if}
    <section class="card">
      <header>
        <h2>Roles</h2>
        {#if app.mayAdminister}<button class="small" onclick={actions.addRole}>Add role</button>{/if}
      </header>
      <Table
        label="Roles"
        titles={['Name', 'Permissions', 'Actions']}
        rows={roles}
        id={({ name }) => name}
        empty="No roles yet."
      >
        {#snippet cells({ name, permissions })}
          <td class="name"><strong>{name}</strong></td>
          <td class="wrap">
            {#each permissions as permission}{@render grant(
                describe(permission),
                name === 'root' ? undefined : () => actions.revoke(name, permission),
              )}{:else}–{/each}
          </td>
          <td class="end">
            {#if app.mayAdminister && name !== 'root'}
              <button onclick={() => actions.permit(name)}>Permit recipe</button>
              <button onclick={() => actions.grant(name)}>Grant permission</button>
              <button class="bad" onclick={() => actions.remove('role', name)}>Delete</button>
            {/if}
          </td>
        {/snippet}
      </Table>
    </section>
  {/snippet}
</Loaded>

<style>
  @media (min-width: 601px) {
    .name {
      width: 18%;
    }
    .end {
      width: 1%;
    }
  }
  .verdict {
    min-height: 2lh;
  }
  .grant {
    display: inline-flex;
    align-items: center;
    max-width: 100%;
    min-height: 26px;
    margin: 1px var(--s1) 1px 0;
    padding: 0 var(--s2);
    border-radius: 6px;
    background: var(--inset);
    vertical-align: middle;
  }
  .grant button {
    margin-right: calc(-1 * var(--s2));
    padding: 0 var(--s1);
  }
  /* A long permission wraps, so that its button stays in view. */
  @media (max-width: 860px) {
    td.wrap {
      min-width: 0;
    }
    .grant .clip {
      white-space: normal;
      overflow-wrap: anywhere;
    }
  }
</style>
