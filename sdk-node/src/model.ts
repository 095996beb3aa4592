/** Models with the Standard Schema interfaces, and the JSON Schema that a reader reports for one (CF-29). */

import { warn } from './log.js'

type Issue = {
  readonly message: string
  readonly path?: ReadonlyArray<PropertyKey | { readonly key: PropertyKey }> | undefined
}
type Outcome<T> =
  | { readonly value: T; readonly issues?: undefined }
  | { readonly issues: ReadonlyArray<Issue> }

/** A model of a library that implements Standard Schema, such as ArkType or Valibot. */
export interface StandardModel<T> {
  readonly '~standard': { validate(value: unknown): Outcome<T> | Promise<Outcome<T>> }
}

/**
 * Converts parsed JSON to a typed value, or throws. It is a function, an object with a `parse` method such as a zod
 * schema, or a Standard Schema. It may be called more than once for the same configuration.
 */
export type Parser<T> = ((value: unknown) => T) | { parse(value: unknown): T } | StandardModel<T>

type Converter = { input(options: { target: string; libraryOptions?: object }): object }
type Standard = { vendor?: string; validate?: unknown; jsonSchema?: Converter }

function standardOf(model: unknown): Standard | undefined {
  return (model as { '~standard'?: Standard } | undefined)?.['~standard']
}

export function isStandard(model: unknown): boolean {
  return typeof standardOf(model)?.validate === 'function'
}

/** Returns a parser as a function that throws if a value does not fit. */
export function parseFunction<T>(parser: Parser<T>): (value: unknown) => T {
  const own = parser as { parse?(value: unknown): T } | undefined
  if (typeof parser !== 'function' && typeof own?.parse === 'function') return own.parse.bind(own)
  // A call of an ArkType model returns its errors instead of throwing them.
  if (isStandard(parser)) return (tree) => validate(parser as StandardModel<T>, tree)
  if (typeof parser === 'function') return parser
  throw new TypeError('parser must be a function, an object with a method parse, or a Standard Schema')
}

/** Returns the value that a model makes of a tree, or throws an error with its `issues`. */
function validate<T>(model: StandardModel<T>, tree: unknown): T {
  const outcome = model['~standard'].validate(tree)
  if (outcome instanceof Promise)
    throw new TypeError('the model must be synchronous; pass validate for other checks')
  if (!outcome.issues) return outcome.value

  const issues = Array.from(outcome.issues, ({ message, path = [] }) => ({
    message,
    path: Array.from(path, (step) => (typeof step === 'object' ? step.key : step)),
  }))
  throw Object.assign(new Error(issues.map(({ message }) => message).join('; ')), { issues })
}

/** Returns the JSON Schema of a model's input, which may omit the fields with defaults; `undefined` if it has none. */
export function jsonSchemaOf(model: unknown, libraryOptions?: object): string | undefined {
  const options = { target: 'draft-2020-12', ...(libraryOptions && { libraryOptions }) }
  const converter = standardOf(model)?.jsonSchema
  return converter && JSON.stringify(converter.input(options))
}

type ZodNode = {
  meta?(): Record<string, unknown> | undefined
  _zod: {
    def: {
      type?: string
      check?: string
      coerce?: boolean
      pattern?: RegExp
      in?: ZodNode
      out?: ZodNode
      innerType?: ZodNode
      checks?: ZodNode[]
    }
  }
}

/** Returns whether the output of a pipe is marked as a secret. The schema of the input lacks that mark. */
function isSecret(node: ZodNode | undefined): boolean {
  if (!node) return false
  const { secret, writeOnly } = node.meta?.() ?? {}
  return secret === true || writeOnly === true || isSecret(node._zod.def.out ?? node._zod.def.innerType)
}

/** Marks the values for which zod accepts more than its JSON Schema says. */
function widen({ zodSchema, jsonSchema }: { zodSchema: ZodNode; jsonSchema: Record<string, unknown> }): void {
  const { type, coerce, checks = [], in: first } = zodSchema._zod.def
  const isLostInSchema = ({ _zod: { def } }: ZodNode) =>
    def.check === 'overwrite' || /[ims]/.test(def.pattern?.flags ?? '')
  if (isSecret(zodSchema)) jsonSchema['writeOnly'] = true
  if (coerce && type === 'number') {
    // `Number` also turns these two into 0.
    const rules = Object.entries(jsonSchema).filter(([keyword]) => /^type$|imum$|^multipleOf$/.test(keyword))
    for (const [keyword] of rules) delete jsonSchema[keyword]
    Object.assign(jsonSchema, {
      'x-converts': true,
      if: { enum: [null, ''] },
      else: Object.fromEntries(rules),
    })
  } else if (
    coerce ||
    type === 'catch' ||
    first?._zod.def.type === 'transform' ||
    checks.some(isLostInSchema)
  ) {
    jsonSchema['x-unchecked'] = true
  }
}

/** Returns the schema with which the tools check values for this model. A reader works without one. */
export function reportedSchema(model: unknown): string | undefined {
  try {
    const isZod = standardOf(model)?.vendor === 'zod'
    return jsonSchemaOf(model, isZod ? { unrepresentable: 'any', override: widen } : undefined)
  } catch {
    // The message could repeat a default.
    warn('the model has no JSON Schema, so no tool checks values with it', {})
    return undefined
  }
}
