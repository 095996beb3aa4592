/** CodeMirror, loaded on demand. In a shadow root it adds no `<style>`, which the security policy would refuse. */

import { defaultKeymap, history, historyKeymap } from '@codemirror/commands'
import { json } from '@codemirror/lang-json'
import { yaml } from '@codemirror/lang-yaml'
import { HighlightStyle, syntaxHighlighting } from '@codemirror/language'
import { lintGutter, setDiagnostics } from '@codemirror/lint'
import { searchKeymap } from '@codemirror/search'
import { EditorSelection, EditorState, type Text, Transaction } from '@codemirror/state'
import { EditorView, highlightSpecialChars, keymap, lineNumbers } from '@codemirror/view'
import { tags } from '@lezer/highlight'
import { isNode, parseDocument } from 'yaml'
import type { Fault } from './faults'
import type { Language } from './value'

const colours = HighlightStyle.define([
  { tag: tags.propertyName, color: 'var(--accent)' },
  { tag: tags.string, color: 'var(--ok)' },
  { tag: [tags.number, tags.bool, tags.null], color: 'var(--warn)' },
  { tag: tags.comment, color: 'var(--muted)' },
])

const theme = EditorView.theme({
  '&': { maxHeight: '52vh', fontSize: 'var(--small)' },
  '&.cm-focused': { outline: 'none' },
  '.cm-scroller': { fontFamily: 'var(--mono)', fontVariantLigatures: 'none', lineHeight: '1.7' },
  '.cm-content': { minHeight: '96px', padding: 'var(--s2) 0', caretColor: 'var(--text)' },
  '.cm-gutters': { border: '0', paddingRight: 'var(--s2)', background: 'var(--card)', color: 'var(--muted)' },
  '.cm-specialChar': { color: 'var(--muted)' },
  '.cm-tooltip, .cm-panels, .cm-button, .cm-textfield': { background: 'var(--inset)', color: 'var(--text)' },
})

function locate(doc: Text, faults: Fault[]) {
  const parsed = faults.length ? parseDocument(doc.toString(), { uniqueKeys: false }) : undefined
  return faults.map(({ message, path, line }) => {
    const node = path.length ? parsed?.getIn(path, true) : undefined
    // Formats other than JSON and YAML are searched for the name.
    const named = doc.lineAt(Math.max(0, doc.toString().indexOf(path.at(-1) ?? '')))
    const whole = line ? doc.line(Math.min(line, doc.lines)) : named
    const [from, to] = isNode(node) && node.range ? node.range : [whole.from, whole.to]
    return { from, to, message, severity: 'error' as const }
  })
}

/** In a text with mixed line endings, keeps the cursor from getting between a carriage return and its line feed. */
const beforeReturns = EditorState.transactionFilter.of((change) => {
  const place = (at: number) => (at > 0 && change.newDoc.sliceString(at - 1, at + 1) === '\r\n' ? at - 1 : at)
  const { ranges, mainIndex } = change.newSelection
  if (ranges.every(({ anchor, head }) => place(anchor) === anchor && place(head) === head)) return change
  const moved = ranges.map(({ anchor, head }) => EditorSelection.range(place(anchor), place(head)))
  return [change, { selection: EditorSelection.create(moved, mainIndex), sequential: true }]
})

/** Creates an editor in `host`. Without `onchange`, it is read-only. */
export function create(host: HTMLElement, label: string, language: Language, onchange?: (text: string) => void) {
  const root = host.shadowRoot ?? host.attachShadow({ mode: 'open' })
  // A text whose lines all end with CRLF is edited without the returns, and gets them back in each line.
  let hasCrlf = false
  const textOf = (doc: Text) => (hasCrlf ? doc.toString().replace(/\r?\n/g, '\r\n') : doc.toString())
  const extensions = [
    [theme, syntaxHighlighting(colours), highlightSpecialChars(), lintGutter(), lineNumbers(), EditorView.lineWrapping],
    [history(), keymap.of([...defaultKeymap, ...historyKeymap, ...searchKeymap])],
    language === 'json' ? json() : language === 'yaml' ? yaml() : [],
    // By default, each carriage return would be lost.
    EditorState.lineSeparator.of('\n'),
    beforeReturns,
    EditorState.readOnly.of(!onchange),
    EditorView.contentAttributes.of({ 'aria-label': label, tabindex: '0' }),
    EditorView.updateListener.of(({ transactions, state }) => {
      if (transactions.some((one) => one.docChanged && !one.annotation(Transaction.remote)))
        onchange?.(textOf(state.doc))
    }),
  ]
  const view = new EditorView({ root, parent: root, extensions })
  return {
    show(text: string) {
      if (text === textOf(view.state.doc)) return
      hasCrlf = text.includes('\r\n') && !/(^|[^\r]|\r\r)\n/.test(text)
      const insert = hasCrlf ? text.replaceAll('\r\n', '\n') : text
      const annotations = [Transaction.remote.of(true), Transaction.addToHistory.of(false)]
      view.dispatch({ changes: { from: 0, to: view.state.doc.length, insert }, annotations })
    },
    mark: (faults: Fault[]) => view.dispatch(setDiagnostics(view.state, locate(view.state.doc, faults))),
    focus: () => view.focus(),
    destroy: () => view.destroy(),
  }
}
