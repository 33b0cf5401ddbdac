import assert from 'node:assert/strict'
import { readFileSync } from 'node:fs'
import { test } from 'node:test'
import { encode, type Bytes } from '../src/bytes.ts'
import { isKubernetes, read, type Schema } from '../src/kubernetes.ts'

const schema = JSON.parse(readFileSync('public/kubernetes.json', 'utf8')) as Schema

/** message encodes fields as a protobuf message. It supports only small numbers. */
function message(...fields: [number: number, value: number | string | Bytes][]): Bytes {
  return new Uint8Array(fields.flatMap(([number, value]) => {
    if (typeof value === 'number') return [...varint(number << 3), ...varint(value)]
    const bytes = typeof value === 'string' ? encode(value) : value
    return [...varint(number << 3 | 2), ...varint(bytes.length), ...bytes]
  }))
}

function varint(n: number): number[] {
  return n < 128 ? [n] : [n % 128 | 128, ...varint(Math.floor(n / 128))]
}

function stored(apiVersion: string, kind: string, raw: Bytes): Bytes {
  return new Uint8Array([...encode('k8s\0'), ...message([1, message([1, apiVersion], [2, kind])], [2, raw], [3, ''], [4, ''])])
}

test('Kubernetes objects are decoded from protobuf', () => {
  const meta = message([1, 'web'], [2, ''], [3, 'default'], [7, 0], [8, message([1, 1700000000])], [11, message([1, 'app'], [2, 'web'])])
  const port = message([1, 'http'], [3, 80], [4, message([1, 1], [3, 'http'])])
  const service = stored('v1', 'Service', message([1, meta], [2, message([1, port], [2, message([1, 'app'], [2, 'web'])], [99, 'later'])]))
  assert.ok(isKubernetes(service))
  assert.deepEqual(read(schema, service), {
    apiVersion: 'v1', kind: 'Service',
    metadata: { name: 'web', namespace: 'default', creationTimestamp: '2023-11-14T22:13:20Z', labels: { app: 'web' } },
    spec: { ports: [{ name: 'http', port: 80, targetPort: 'http' }], selector: { app: 'web' }, '(field 99)': ['bGF0ZXI='] },
  })
})

test('corrupt objects and unknown kinds are not decoded', () => {
  assert.equal(read(schema, stored('example.com/v1', 'Thing', message([1, 'x']))), undefined)
  assert.equal(read(schema, stored('', 'constructor', message())), undefined)
  const whole = stored('v1', 'ConfigMap', message([1, message([1, 'web'])]))
  for (let cut = 5; cut < whole.length; cut++) {
    try {
      read(schema, whole.slice(0, cut))
    } catch (error) {
      assert.ok(error instanceof Error)
    }
  }
  assert.throws(() => read(schema, new Uint8Array([...encode('k8s\0'), 0xff, 0xff])), /does not end/)
})
