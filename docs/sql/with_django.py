"""A fenced deposit with Django. See ../sql.md.

Put the model and the view in one of your `INSTALLED_APPS`. Django takes the database address from `DATABASES`, as
usual.

`non_atomic_requests` exempts the view from `ATOMIC_REQUESTS`. With `durable=True`, Django raises an error if the
block is nested in another transaction.
"""

import redis
from django.db import connection, models, transaction
from django.http import HttpResponse
from django.shortcuts import get_object_or_404

from lockfence import Lockfence

locks = Lockfence(redis.Redis(host="127.0.0.1", port=7379))

class Account(models.Model):
    balance = models.IntegerField()
    expiry = models.DateField(null=True)

    class Meta:
        db_table = "accounts"

@transaction.non_atomic_requests
def deposit(request, account_id):
    account = get_object_or_404(Account, id=account_id)  # loaded before the lock

    with locks.lock(f"lock:account:{account.id}", blocking_timeout=30) as lock, transaction.atomic(durable=True):
        lock.fence_sql(connection)
        account = Account.objects.using(connection.alias).get(id=account_id)  # bypasses database routers
        account.balance += int(request.POST["amount"])
        account.save()
    return HttpResponse(status=204)
