# The workflows pin their actions by commit, so a fix in an action arrives only through an update.
version: 2
updates:
  - package-ecosystem: github-actions
    directories: [/, /.github/actions/prepare]
    schedule: { interval: monthly }
    cooldown: { default-days: 7 }
    commit-message: { prefix: ci }
    groups:
      actions: { patterns: ["*"] }
