// Passes package-private parts of the Java API to `io.folkmoot.kotlin`, which runs the same loops in coroutines.
@file:JvmSynthetic

package io.folkmoot

import io.folkmoot.internal.calls.NativeClaims
import io.folkmoot.internal.calls.NativeHeld
import io.folkmoot.internal.records.LockMode
import java.time.Duration
import java.util.concurrent.Callable
import java.util.concurrent.CompletableFuture

internal fun semaphoreMode(limit: Int): LockMode = Client.permits(limit)

internal fun Client.lockAsAsync(name: String, mode: LockMode, options: AcquireOptions, caller: Long) =
    lockAs(name, mode, options, caller)

internal fun Client.openJob(name: String, schedule: String, options: JobOptions) = ticks(name, schedule, options)

internal fun Client.openShards(name: String, count: Int, ttl: Duration?) = partitions(name, count, ttl)

internal fun Client.openConsumer(name: String, options: ReceiveOptions) = consumer(name, options)

internal fun Client.openCandidate(name: String, options: AcquireOptions, health: Callable<HealthReport>?) =
    candidate(name, options, health)

internal fun Client.openStm() = newStm()

internal fun Client.enterBarrierAsync(name: String, count: Int, options: AcquireOptions) =
    enterBarrier(name, count, options)

internal fun Stm.commitAsync() = commit()

internal fun NativeClaims.tickAsync() = Calls.start<NativeHeld, Tick>({ claim(it) }, { Tick(it) })

internal fun NativeClaims.partitionAsync() = Calls.start<NativeHeld, Partition>({ claim(it) }, { Partition(it) })

internal fun NativeClaims.messageAsync() = Calls.start<NativeHeld, Message>({ claim(it) }, { Message(it) })

internal fun NativeClaims.leadershipAsync() = Calls.start<NativeHeld, Leadership>({ claim(it) }, { Leadership(it) })

internal fun NativeClaims.drainAsync(): CompletableFuture<*> = Claims.drain(this)

internal fun NativeClaims.leaveAsync(): CompletableFuture<*> = Claims.leave(this)

internal fun Held.shouldRetryAfter(failure: Throwable) = shouldRetry(failure)

internal fun Held.recordFailureAsync(): CompletableFuture<*> = recordFailure()

internal fun Held.finishAsync() = finish(null)

internal fun Held.endAsync(failure: Throwable?, isCancelled: Boolean): CompletableFuture<*> =
    Claims.end(this, failure, isCancelled)
