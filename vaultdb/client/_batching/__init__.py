"""Automatic batching: concurrent calls of one client share a request.

batch_queue.py has the policy. blocking_batcher.py applies it to threads, and async_batcher.py to asyncio tasks.
task_order.py decides which of the writes of different tasks comes first.
"""
