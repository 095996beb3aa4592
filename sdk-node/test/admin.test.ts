import assert from 'node:assert/strict'
import { test } from 'node:test'
import { Client, type FolkmootError, prefix } from 'folkmoot'
import { ETCD, FOLKMOOT, Store, until } from './support.js'

/** Returns whether authentication is enabled; `undefined` if the store does not report it, like etcd 3.4. */
function isEnabled(client: Client): Promise<boolean | undefined> {
  return client.auth.isEnabled().catch((thrown: FolkmootError) => {
    assert.match(thrown.message, /unknown method AuthStatus/)
    return undefined
  })
}

for (const program of [FOLKMOOT, ETCD]) {
  const name = program === ETCD ? 'etcd' : 'folkmoot'

  test(`${name}: users have the permissions of their roles`, async () => {
    const store = await Store.start(program)
    const anonymous = store.client()
    const as = (user: string, password: string) =>
      Client.create({ endpoints: store.endpoint, auth: { user, password } })
    const { auth } = anonymous
    await auth.roleAdd('reader')
    await auth.roleGrant('reader', prefix('r/'), 'read')
    const allowed = { read: true, write: false, key: Buffer.from('r/'), rangeEnd: Buffer.from('r0') }
    assert.deepEqual(await auth.rolePermissions('reader'), [allowed])
    await auth.userAdd('ann', 'secret')
    await auth.userGrantRole('ann', 'reader')
    assert.deepEqual(await auth.userRoles('ann'), ['reader'])
    await auth.userAdd('root', 'root')
    await auth.userGrantRole('root', 'root')
    assert.notEqual(await isEnabled(anonymous), true)

    await auth.enable()
    const [root, ann] = [as('root', 'root'), as('ann', 'secret')]
    assert.notEqual(await isEnabled(root), false)
    await assert.rejects(anonymous.get('r/1'), { name: 'AuthError' })
    await root.put('r/1', 'x')
    assert.equal(`${(await ann.get('r/1')).kv?.value}`, 'x')
    await assert.rejects(ann.put('r/1', 'y'), { name: 'AuthError', code: 'PERMISSION_DENIED' })
    await root.auth.userChangePassword('ann', 'other')
    const [old, other] = [as('ann', 'secret'), as('ann', 'other')]
    await assert.rejects(old.get('r/1'), { code: 'AUTH_FAILED' })
    assert.equal((await other.get('r/1')).count, 1n)
    await root.auth.roleRevoke('reader', prefix('r/'))
    assert.deepEqual(await root.auth.rolePermissions('reader'), [])
    await assert.rejects(other.get('r/1'), { code: 'PERMISSION_DENIED' })
    await root.auth.disable()
    assert.equal((await anonymous.get('r/1')).count, 1n)

    await auth.userRevokeRole('ann', 'reader')
    assert.deepEqual(await auth.userRoles('ann'), [])
    await auth.userDelete('ann')
    assert.deepEqual(await auth.users(), ['root'])
    await auth.roleDelete('reader')
    assert.ok(!(await auth.roles()).includes('reader'))
    for (const client of [anonymous, root, ann, old, other]) await client.close()
    await store.remove()
  })

  test(`${name}: members are added, changed, promoted, made the leader and removed`, async () => {
    const store = await Store.start(program)
    const second = await store.run<{ member: number; peer_url: string }>('prepare')
    const client = store.client()
    const { cluster, maintenance } = client
    const own = (await cluster.members())[0]?.peerUrls[0] ?? ''
    const peers = (members: { peerUrls: string[] }[]) => members.flatMap(({ peerUrls }) => peerUrls).sort()

    // etcd 3.4 responds to a change of members before its Raft has recorded it, and drops a second change until then.
    const settle = async () => program === ETCD && (await client.put('k', ''))

    const spare = await cluster.add(['http://127.0.0.1:1'], { learner: true })
    await settle()
    assert.equal(spare.isLearner, true)
    const changed = await cluster.update(spare.id, ['http://127.0.0.1:2'])
    await settle()
    assert.deepEqual(peers(changed), ['http://127.0.0.1:2', own].sort())
    assert.deepEqual(peers(await cluster.remove(spare.id)), [own])
    await settle()

    const { id } = await cluster.add([second.peer_url], { learner: true })
    await store.run('start', { member: second.member })
    const members = await until('the learner to have caught up', () =>
      cluster.promote(id).catch((thrown: FolkmootError) => {
        assert.match(thrown.message, /in sync with leader/)
        return undefined
      }),
    )
    assert.equal(members.find((member) => member.id === id)?.isLearner, false)
    // etcd requests the campaign only once, and the member ignores it until it has applied its promotion.
    if (program === ETCD) {
      const url = async () => (await cluster.members()).find((member) => member.id === id)?.clientUrls[0]
      const promoted = Client.create({ endpoints: await until('the URL of the member', url) })
      await until('the member to accept writes', () => promoted.put('k', '').catch(() => undefined))
      await promoted.close()
    }
    await maintenance.moveLeader(store.endpoint, id)
    assert.equal((await maintenance.status(store.endpoint)).leader, id)
    await client.close()
    await store.remove()
  })

  test(`${name}: a member over its quota raises an alarm until it is disarmed`, async () => {
    const store = await Store.start(program, ['--quota-backend-bytes', '1'])
    const client = store.client()
    const { maintenance } = client
    await assert.rejects(client.put('k', 'v'), { code: 'RESOURCE_EXHAUSTED' })
    const alarm = await until('the alarm', async () => (await maintenance.alarms())[0])
    assert.deepEqual(alarm, { memberId: (await maintenance.status(store.endpoint)).leader, kind: 'no-space' })
    assert.deepEqual(await maintenance.disarm(alarm), [alarm])
    assert.deepEqual(await maintenance.alarms(), [])
    await client.close()
    await store.remove()
  })
}
