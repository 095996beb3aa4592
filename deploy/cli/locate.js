// Prints the path of the binary for this machine, or exits with the reason why there is none.
const { optionalDependencies } = require('./package.json')

function fail(message) {
  console.error(`folkmoot: ${message}`)
  process.exit(1)
}

const isMusl = process.platform === 'linux' && !process.report.getReport().header.glibcVersionRuntime
const platform = `${process.platform}-${process.arch}${isMusl ? '-musl' : ''}`
const name = `folkmoot-cli-${platform}`
if (!(name in optionalDependencies)) {
  fail(
    `package has no binary for this platform, use the container image or build from source platform=${platform}`,
  )
}

try {
  console.log(require.resolve(`${name}/folkmoot`))
} catch (error) {
  if (error.code !== 'MODULE_NOT_FOUND') throw error
  fail(`package with the binary is missing, install it or reinstall without --omit=optional package=${name}`)
}
