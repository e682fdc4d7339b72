// Package soft has what the providers of verbs in software share: completion queues, the memory
// regions of a device, and the transitions of queue pairs.
package soft
