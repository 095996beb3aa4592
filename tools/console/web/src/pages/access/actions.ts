/** The dialogs that change users and roles. */

import type { Permission } from '../../lib/api'
import { app, call, confirm, confirmForCluster } from '../../lib/app.svelte'
import { environment, keyPrefix, withOption } from '../../lib/environment'
import { sh } from '../../lib/format'

const change = (action: string, args: Record<string, string | boolean>) => call('access/change', { action, ...args })
const password = { label: 'Password', isPassword: true }

export const addUser = () =>
  confirmForCluster({
    title: 'Add a user',
    fields: { user: { label: 'Name' }, password },
    button: 'Add',
    command: ({ user }) => sh`folkmoot user add ${user || 'NAME'}`,
    run: (values) => change('add_user', values),
    done: 'User added',
  })

export const setPassword = (user: string) =>
  confirmForCluster({
    title: `Set the password of ${user}`,
    text: 'Applications with the old password lose their access.',
    fields: { password },
    button: 'Set password',
    isDangerous: true,
    command: () => sh`folkmoot user passwd ${user}`,
    run: ({ password }) => change('set_password', { user, password }),
    done: 'Password set',
  })

export const addRole = () =>
  confirmForCluster({
    title: 'Add a role',
    fields: { role: { label: 'Name' } },
    button: 'Add',
    command: ({ role }) => sh`folkmoot role add ${role || 'NAME'}`,
    run: (values) => change('add_role', values),
    done: 'Role added',
  })

export const remove = (kind: 'user' | 'role', name: string) =>
  confirmForCluster({
    title: `Delete the ${kind} ${name}`,
    text: 'Applications that rely on it lose their access. This cannot be undone.',
    button: 'Delete',
    isDangerous: true,
    command: () => sh`folkmoot ${kind} delete ${name}`,
    run: () => change(`delete_${kind}`, { [kind]: name }),
    done: 'Deleted',
  })

export const grantRole = (user: string, roles: string[]) =>
  confirmForCluster({
    title: `Grant a role to ${user}`,
    fields: { role: { label: 'Role', options: [...roles.filter((role) => role !== 'root'), 'root'] } },
    button: 'Grant',
    command: ({ role }) => sh`folkmoot user grant-role ${user} ${role}`,
    run: ({ role }) => change('grant_role', { user, role }),
    done: 'Role granted',
  })

export const revokeRole = (user: string, role: string) =>
  confirmForCluster({
    title: `Revoke the role ${role} from ${user}`,
    button: 'Revoke',
    isDangerous: true,
    command: () => sh`folkmoot user revoke-role ${user} ${role}`,
    run: () => change('revoke_role', { user, role }),
    done: 'Role revoked',
  })

/** The options of `role permit`, by their labels. The backend derives the permissions. */
const PERMISSIONS: Record<string, string> = {
  'Discover services': 'discover',
  'Register instances of services': 'register',
  'Read a configuration': 'config',
  'Read a configuration, and report or reject its releases': 'config-report',
  'Publish a configuration': 'publish',
  'Take a lock, and all locks below its name': 'lock',
  'Campaign in an election': 'lead',
  'Observe the leader of an election': 'observe',
  'Run a job': 'job',
  'Send and receive the messages of a queue': 'queue',
  'Own partitions of a group': 'shards',
}

export const permit = (role: string) =>
  confirm({
    title: `Permit a recipe to ${role}`,
    text: 'The role gets all permissions that the recipe needs, and keeps those that it has.',
    fields: {
      use: { label: 'Recipe', options: Object.keys(PERMISSIONS) },
      name: { label: 'Name', placeholder: 'For services: NAMESPACE or NAMESPACE/SERVICE' },
      prefix: { label: 'Key prefix', isOptional: true, placeholder: 'Only if the clients add one to all keys' },
    },
    button: 'Permit',
    command: ({ use, name, prefix }) =>
      sh`folkmoot role permit ${role} --${PERMISSIONS[use]!} ${name || 'NAME'}` +
      (prefix ? sh` --key-prefix ${prefix}` : ''),
    run: ({ use, name, prefix }) => change('permit', { role, right: PERMISSIONS[use]!, name, key_prefix: prefix }),
    done: 'Permissions granted',
  })

/** Returns a command whose keys are those of the cluster, as the list of roles shows them. */
const withWholeKeys = (command: string) => (app.hasEnvironments ? withOption(command, "--environment '' ") : command)

const PREFIX = 'All keys with this prefix'

export const grant = (role: string) =>
  confirm({
    title: `Grant a permission to ${role}`,
    fields: {
      key: {
        label: 'Key or prefix',
        isOptional: true,
        placeholder: `An empty prefix covers all keys${environment() && ' of the environment'}`,
      },
      scope: { label: 'Scope', options: [PREFIX, 'Only this key'] },
      access: { label: 'Access', options: ['read', 'write', 'readwrite'] },
    },
    button: 'Grant',
    command: ({ key, scope, access }) =>
      withWholeKeys(sh`folkmoot role grant-permission ${role} ${access} ${{ key: keyPrefix() + key }}`) +
      (scope === PREFIX ? ` --prefix${keyPrefix() + key ? '' : ' --all-keys'}` : ''),
    run: ({ key, scope, access }) =>
      change('grant', { role, access, key: keyPrefix() + key, is_prefix: scope === PREFIX }),
    done: 'Permission granted',
  })

export function revoke(role: string, { kind, key, end }: Permission) {
  const rest = { all: ' --prefix', key: '', prefix: ' --prefix', from: ' --from-key', range: sh` ${{ key: end }}` }[
    kind
  ]
  confirmForCluster({
    title: `Revoke a permission from ${role}`,
    button: 'Revoke',
    isDangerous: true,
    command: () => withWholeKeys(sh`folkmoot role revoke-permission ${role} ${kind === 'all' ? '' : { key }}`) + rest,
    run: () => change('revoke', { role, key, end }),
    done: 'Permission revoked',
  })
}

export const createToken = (roles: string[]) =>
  confirmForCluster({
    title: 'Create an API token',
    fields: {
      name: { label: 'Name', placeholder: 'deploy' },
      role: { label: 'Role', options: [...roles.filter((role) => role !== 'root'), 'root'] },
      days: { label: 'Valid for days', value: '90' },
    },
    button: 'Create',
    command: ({ name, role, days }) =>
      sh`folkmoot token create ${name || 'NAME'} --role ${role} --expires-in ${`${days}d`}`,
    async run({ name, role, days }) {
      if (!/^[1-9]\d{0,5}$/.test(days)) throw new Error('enter a whole number of days, such as 90')
      const secret = await call('access/create_token', { name, role, days: Number(days) })
      confirmForCluster({
        title: `The secret of ${name}`,
        text: 'Copy it now, because it can’t be shown again. It is the password of the user token.',
        command: () => secret,
        button: 'Done',
        run() {},
      })
    },
    done: 'Token created',
  })

export const revokeToken = (name: string) =>
  confirmForCluster({
    title: `Revoke the token ${name}`,
    text: 'Applications that use it lose their access at once. This cannot be undone.',
    button: 'Revoke',
    isDangerous: true,
    command: () => sh`folkmoot token revoke ${name}`,
    run: () => change('revoke_token', { name }),
    done: 'Token revoked',
  })
