// Searches key names for a substring. Members have no index for that, so the browser reads the names.
import { fromBase64, type Bytes } from './bytes.ts'
import type { Tree } from './types.ts'

/** One step of a search reads at most maxPages pages of searchPageKeys names. */
export const searchPageKeys = 1000
const maxPages = 20

/** A step ends early with the page that brings it to enoughMatches. */
const enoughMatches = 500

/** Searched holds the matching keys of one step, and the number of keys that it examined. */
export interface Searched extends Tree { examined?: number }

function contains(name: Bytes, text: Bytes): boolean {
  return name.some((_, at) => text.every((byte, i) => name[at + i] === byte))
}

/** searchStep continues a search at a cursor. It reads all pages at the revision of the first. */
export async function searchStep(text: Bytes, revision: string, from: string, list: (revision: string, from: string) => Promise<Tree>): Promise<Searched> {
  const result: Required<Searched> = { revision, next: from, nodes: [], gaps: [], examined: 0 }
  for (let i = 0; i < maxPages && result.nodes.length < enoughMatches; i++) {
    const { nodes = [], gaps = [], ...page } = await list(result.revision, result.next)
    result.nodes.push(...nodes.filter(node => contains(fromBase64(node.name), text)))
    result.gaps.push(...gaps)
    result.examined += nodes.length
    result.revision = page.revision ?? result.revision
    result.next = page.next ?? ''
    if (!result.next) break
  }
  return result
}
