/** The tone of each state of a reader. */
export const readerTones = { current: 'ok', lagging: 'warn', rejected: 'bad', gone: 'idle' } as const

/** The workers of a server share an id, and count once. */
export const countInstances = (readers: { id: string }[]) => new Set(readers.map(({ id }) => id)).size
