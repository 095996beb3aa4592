import { execSync } from 'node:child_process'
import { defineConfig } from '@playwright/test'

const executablePath =
  process.env.CHROMIUM ??
  execSync('command -v chromium || command -v google-chrome || command -v chromium-browser').toString().trim()

export default defineConfig({
  testDir: 'tests',
  // These limits only end a test that hangs.
  timeout: 600_000,
  expect: { timeout: Number(process.env.WAIT_MS ?? 60_000) },
  workers: 1,
  forbidOnly: true,
  reporter: 'list',
  use: {
    actionTimeout: Number(process.env.WAIT_MS ?? 60_000),
    screenshot: 'only-on-failure',
    launchOptions: { executablePath, args: ['--no-proxy-server', '--disable-gpu'] },
  },
  projects: [
    { name: 'tests', testMatch: '*.test.ts' },
    { name: 'pictures', testMatch: 'pictures.ts' },
    { name: 'bench', testMatch: 'bench.ts' },
  ],
})
