import type { Audience, Configuration } from '../../lib/api'
import { sh } from '../../lib/format'

/** Parses the readers of a rollout as releases name them, such as `zone=eu 10%`. An empty text selects all. */
export function audience(text: string): Audience {
  const [labels, percents] = [new Map<string, string>(), [] as number[]]
  for (const word of text.match(/\S+/g) ?? []) {
    const [, name, value = ''] = word.match(/^([^=]+)=(.*)$/) ?? []
    if (name && !labels.has(name)) labels.set(name, value)
    else if (/^([1-9]\d?|100)%$/.test(word) && !percents.length) percents.push(parseInt(word))
    else throw new Error('select readers by one share from 1% to 100%, and by different labels such as zone=eu')
  }
  return { labels: Object.fromEntries(labels), percent: percents[0] }
}

/** Returns the same selection as options of `folkmoot config`. */
export function audienceOptions(text: string): string {
  return (text.match(/\S+/g) ?? [])
    .map((word) => (word.includes('=') ? sh` --label ${word}` : sh` --percent ${word.replace('%', '')}`))
    .join('')
}

/** Returns the explanation and the fields that each dialog for a new release has. */
export function releaseForm({ rollout }: Configuration, typed?: { message: string; readers: string }) {
  return {
    text: rollout
      ? `The changes join the running rollout. Its readers also receive the staged changes of ${rollout.paths.join(', ')}.`
      : undefined,
    fields: {
      message: {
        label: 'Message',
        value: typed?.message,
        isOptional: true,
        placeholder: 'The reason for this release',
      },
      readers: {
        label: 'Readers: empty for all, or a selection for a staged rollout',
        isOptional: !rollout,
        value: typed?.readers || rollout?.target,
        placeholder: '10%, zone=eu or id=web-1',
      },
    },
  }
}
