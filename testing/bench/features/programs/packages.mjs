// Loads the SDK from $SDK_NODE_DIR or else from this repository, and the peers from $NODE_PATH.

import { createRequire } from 'node:module'
import { resolve } from 'node:path'

const folder = process.env.SDK_NODE_DIR ?? resolve(import.meta.dirname, '../../../../sdk-node')

export const load = createRequire(resolve(folder, 'package.json'))

/** @returns {typeof import('../../../../sdk-node/dist/index.mjs')} */
export const sdk = () => load('folkmoot')
