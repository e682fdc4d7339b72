// Package soft contains the parts that the software providers of verbs share: completion queues, a device's memory
// regions, and the state transitions of queue pairs.
package soft
