// Command fakevmm runs package fakevmm. Tests link it statically, because a jail has no libraries.
package main

import "github.com/blixard/blixard/vmm/driver/fakevmm"

func main() { fakevmm.Main() }
