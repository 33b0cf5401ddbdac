import { useState } from 'preact/hooks'

const names = { system: 'Theme: system', light: 'Theme: light', dark: 'Theme: dark' } as const
const next = { system: 'light', light: 'dark', dark: 'system' } as const
/** themeChanged is the event fired after a theme change, so that canvases can redraw. */
export const themeChanged = 'kvd-theme'

type Name = keyof typeof names

matchMedia('(prefers-color-scheme: dark)').addEventListener('change', () => dispatchEvent(new Event(themeChanged)))

/** wear applies the theme that is saved in localStorage and returns its name. */
export function wear(): Name {
  const kept = localStorage.getItem('kvd-theme')
  const theme = kept === 'light' || kept === 'dark' ? kept : 'system'
  if (theme === 'system') delete document.documentElement.dataset['theme']
  else document.documentElement.dataset['theme'] = theme
  return theme
}

/** Theme is a button that cycles through the three themes. */
export function Theme() {
  const [theme, setTheme] = useState<Name>(wear)
  const change = () => {
    localStorage.setItem('kvd-theme', next[theme])
    setTheme(wear())
    dispatchEvent(new Event(themeChanged))
  }
  return <button type="button" class="quiet" onClick={change}>{names[theme]}</button>
}
