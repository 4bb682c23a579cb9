/*
 * sched_heap.c
 *	  A pairing heap of aggregates: the smallest (heap_key, position of the first event) is the root.
 *
 * The links are in the records, so that an aggregate can change heaps without any memory. Adding takes constant
 * time, and removing takes logarithmic time on average.
 */
#include "schedule/sched_private.h"

static inline int64_t
first_position(const Aggregate *aggregate)
{
	return aggregate->head != NULL ? aggregate->head->position : aggregate->deferred_from;
}

/* Of two roots, the greater becomes the first child of the other, which is returned. */
static Aggregate *
meld(Aggregate *a, Aggregate *b)
{
	bool is_first = a->heap_key != b->heap_key ? a->heap_key < b->heap_key : first_position(a) < first_position(b);
	Aggregate *root = is_first ? a : b;
	Aggregate *child = is_first ? b : a;

	child->previous = root;
	child->sibling = root->child;
	if (root->child != NULL)
		root->child->previous = child;
	root->child = child;
	return root;
}

static void
add_tree(Heap *heap, Aggregate *tree)
{
	heap->root = heap->root == NULL ? tree : meld(heap->root, tree);
}

void
outbox_sched_heap_push(Heap *heap, Aggregate *aggregate)
{
	aggregate->child = NULL;
	add_tree(heap, aggregate);
	heap->count++;
}

void
outbox_sched_heap_remove(Heap *heap, Aggregate *aggregate)
{
	Aggregate *pairs = NULL;

	if (aggregate == heap->root)
		heap->root = NULL;
	else
	{
		*(aggregate->previous->child == aggregate ? &aggregate->previous->child : &aggregate->previous->sibling) = aggregate->sibling;
		if (aggregate->sibling != NULL)
			aggregate->sibling->previous = aggregate->previous;
	}
	heap->count--;

	/* The children are melded in pairs, and then the pairs from the last to the first. */
	for (Aggregate *child = aggregate->child, *rest; child != NULL; child = rest)
	{
		rest = child->sibling == NULL ? NULL : child->sibling->sibling;
		if (child->sibling != NULL)
			child = meld(child, child->sibling);
		child->sibling = pairs;
		pairs = child;
	}
	for (Aggregate *rest; pairs != NULL; pairs = rest)
	{
		rest = pairs->sibling;
		add_tree(heap, pairs);
	}
}

/* Empties the heap in linear time. Returns its aggregates as a list, linked by sibling. */
Aggregate *
outbox_sched_heap_take_all(Heap *heap)
{
	Aggregate *first = heap->root;
	Aggregate *last = first;

	if (first != NULL)
		first->sibling = NULL;
	for (Aggregate *aggregate = first; aggregate != NULL; aggregate = aggregate->sibling)
	{
		last->sibling = aggregate->child;
		while (last->sibling != NULL)
			last = last->sibling;
	}
	*heap = (Heap) {0};
	return first;
}
