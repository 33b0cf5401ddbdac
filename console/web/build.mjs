// Bundles the console into ../dist. The output is byte-for-byte identical on every machine.
import { build } from 'esbuild'
import { copyFile, mkdir, readFile, rm, writeFile } from 'node:fs/promises'

const to = new URL('../dist/', import.meta.url).pathname
const from = new URL('./', import.meta.url).pathname

await rm(to, { recursive: true, force: true })
await mkdir(to, { recursive: true })
await build({
  absWorkingDir: from,
  entryPoints: { app: 'src/main.tsx', style: 'src/style.css' },
  outdir: to,
  bundle: true,
  minify: true,
  format: 'esm',
  target: ['es2022'],
  jsx: 'automatic',
  jsxImportSource: 'preact',
  charset: 'utf8',
  legalComments: 'none',
  logLevel: 'warning',
})
for (const name of ['index.html', 'icon.svg', 'kubernetes.json']) {
  await copyFile(from + 'public/' + name, to + name)
}
// Ship the licenses of the bundled dependencies with the bundle.
const { dependencies } = JSON.parse(await readFile(from + 'package.json', 'utf8'))
let licenses = ''
for (const name of Object.keys(dependencies)) {
  licenses += `${name}\n\n${await readFile(`${from}node_modules/${name}/LICENSE`, 'utf8')}\n\n`
}
await writeFile(to + 'licenses.txt', licenses.trimEnd() + '\n')
