"""The worker's function. It is a plain function, because Django's ORM blocks."""

from django.db import transaction

import logcluster
from shop.events import OrderPlaced
from shop.models import Order


def confirm(job: logcluster.Delivery[OrderPlaced]) -> None:
    """Confirm an order. A duplicate event finds it confirmed, and does nothing."""
    with transaction.atomic():
        order = Order.objects.select_for_update().get(id=job.value.order_id)
        if not order.is_confirmed:
            order.is_confirmed = True
            order.save()
            # If sending fails, the change is rolled back and the job is retried.
            print(f"mail to {order.email}: order {order.id} is confirmed")
