#!/usr/bin/env node
import { spawn } from 'node:child_process'
import { binary, cannotStart, command } from './daemon.js'

function fail(error: Error): void {
  console.error(`jetbox: ${error.message}`)
  process.exit(1)
}

try {
  const child = spawn(binary(), process.argv.slice(2), { stdio: 'inherit', env: { ...command, ...process.env } })
  for (const signal of ['SIGINT', 'SIGTERM'] as const) process.on(signal, () => child.kill(signal))
  child.on('error', error => fail(cannotStart(error)))
  child.on('exit', code => process.exit(code ?? 1))
} catch (error) {
  fail(error as Error)
}
