import { readdirSync, readFileSync, rmSync, writeFileSync } from 'node:fs'
import { gzipSync } from 'node:zlib'
import { svelte } from '@sveltejs/vite-plugin-svelte'
import { defineConfig, type Plugin } from 'vite'

const outDir = 'dist/app'

/** The binary embeds and serves the files in compressed form. */
const compress: Plugin = {
  name: 'compress',
  writeBundle() {
    for (const name of readdirSync(outDir)) {
      writeFileSync(`${outDir}/${name}.gz`, gzipSync(readFileSync(`${outDir}/${name}`), { level: 9 }))
      rmSync(`${outDir}/${name}`)
    }
  },
}

export default defineConfig({
  base: './',
  plugins: [svelte(), compress],
  build: {
    outDir,
    assetsDir: '',
    assetsInlineLimit: 0,
    cssTarget: ['chrome123', 'firefox120', 'safari17.5'],
    license: { fileName: 'licenses.txt' },
    chunkSizeWarningLimit: 600,
  },
  server: { proxy: { '/api': { target: process.env.CONSOLE ?? 'http://127.0.0.1:2379/console' } } },
})
