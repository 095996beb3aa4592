/**
 * @internal Finds out whether the program has received the result of a `next()`, or has lost it in `Promise.race`.
 *
 * JavaScript doesn't tell a promise that it has lost a race, but the language specifies two things that show it:
 *
 * 1. `Promise.race` calls the promise's `then` with a built-in function. `await` doesn't call `then` at all.
 * 2. That function looks at the result, to see whether it's a promise, only while the race is undecided.
 */

type Result<T> = IteratorResult<T, undefined>
type Callback<T, R> = ((value: T) => R | PromiseLike<R>) | null | undefined

class TrackedPromise<T> extends Promise<T> {
  isRaced = false

  // biome-ignore lint/suspicious/noThenProperty: this is a promise
  override then<A = T, B = never>(onValue?: Callback<T, A>, onError?: Callback<unknown, B>): Promise<A | B> {
    this.isRaced ||= onValue?.name === '' && String(onValue).endsWith('{ [native code] }')
    return super.then(onValue, onError)
  }
}
// With another constructor, `await` and `Promise.race` would both wrap the promise, and look alike.
TrackedPromise.prototype.constructor = Promise

/** @internal One read on its way to the caller of `next()`. */
export class Delivery<T> {
  readonly promise: Promise<Result<T>> & { isRaced: boolean }
  #resolve!: (result: Result<T>) => void
  #reject!: (error: unknown) => void
  #isReceived = false
  #hasFailed = false
  /** Set once the read has ended. Returns its event, or throws its error. */
  outcome: (() => T | undefined) | undefined

  constructor() {
    this.promise = new TrackedPromise((resolve, reject) => {
      this.#resolve = resolve
      this.#reject = reject
    })
  }

  /** Whether the promise has entered a race, and nobody has seen its result so far. */
  get isAbandoned(): boolean {
    return this.promise.isRaced && !this.#isReceived
  }

  succeed(value: T | undefined): void {
    const result: Result<T> = value === undefined ? { done: true, value: undefined } : { done: false, value }
    const get = (target: Result<T>, property: string | symbol) => {
      this.#isReceived = true
      return Reflect.get(target, property)
    }
    this.#resolve(new Proxy(result, { get }))
    // Resolving has looked at the result too.
    this.#isReceived = false
    this.outcome = () => value
  }

  fail(error: unknown): void {
    this.#reject(error)
    this.outcome = () => {
      throw error
    }
    this.#hasFailed = true
  }

  /** Returns the promise for another call of `next()`. */
  offerAgain(): Promise<Result<T>> {
    this.promise.isRaced = false
    // Nothing shows whether an error was seen, so it's offered just once more.
    this.#isReceived = this.#hasFailed
    return this.promise
  }
}
