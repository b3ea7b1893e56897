// Package deploy has 'blixard deploy' and 'blixard modules'.
//
// A deploy reads a compose file, spec files or a flake, prints the plan, asks, and shows the progress.
// Package rpc/deploy/rollout makes its decisions, and rpc/deploy sends its requests.
package deploy
