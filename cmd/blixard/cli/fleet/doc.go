// Package fleet has 'blixard deploy', which makes a cluster run all VMs of a flake, and 'blixard modules'.
//
// A deploy evaluates the flake, compares its VMs with those of the cluster, and prints a plan. The hosts
// then build all new specs, and only afterwards do existing VMs restart, one at a time. A deploy
// stores no progress: repeating it completes an interrupted one.
package fleet
