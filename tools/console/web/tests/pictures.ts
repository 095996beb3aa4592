import { DEMO_PAGES, test } from './stage'

test.use({ deviceScaleFactor: 1.5, viewport: { width: 1280, height: 700 } })

test('pictures of the demo', async ({ stage, page }) => {
  await stage.demo()
  for (const [name, address, text] of DEMO_PAGES) {
    await stage.open(address)
    await page.getByText(text).first().waitFor()
    if (name === 'overview') {
      await page.getByText('Service below minimum').waitFor()
      // The services are counted last.
      await page.getByText('5 of 6').waitFor()
      await page.screenshot({ path: '../../../docs/guides/console.png' })
    }
    if (name === 'service') {
      await page.getByRole('img', { name: 'Instances over time' }).waitFor()
      await page.setViewportSize({ width: 1280, height: 1176 })
      await page.screenshot({ path: '../../../docs/guides/service.png', scale: 'css' })
    }
    if (name === 'map')
      await page.getByRole('region', { name: 'Calls' }).screenshot({ path: '../../../docs/guides/service-map.png' })
    for (const [colorScheme, width] of [
      ['light', 400],
      ['dark', 1280],
      ['light', 1280],
    ] as const) {
      await page.setViewportSize({ width, height: 680 })
      await page.emulateMedia({ colorScheme })
      await page.waitForTimeout(name === 'overview' ? 2000 : 200)
      await page.screenshot({ path: `test-results/${name}-${colorScheme}-${width}.png`, fullPage: true })
    }
  }
})
