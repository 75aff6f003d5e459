names: [e2e-test-images/regression-issue-74839:1.4]
files:
- {to: regression-issue-74839, from: regression-issue-74839}
config: {entrypoint: [/regression-issue-74839]}
